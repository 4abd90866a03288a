// Package kubectl submits placement hints to a Kubernetes cluster, and finds out whether the cluster has dropped part of
// them. Clusters do that without a word, while a feature is switched off.
package kubectl

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"
)

// Client runs kubectl, which knows the user's cluster and credentials.
type Client struct {
	// Command is the program and its first arguments, as in {"kubectl", "--context", "lab"}.
	Command []string
	// Namespace is that of the objects; "": kubectl's own.
	Namespace string
	// Log takes what happens, line by line.
	Log io.Writer
}

// object is one of Kubernetes'.
type object = map[string]any

// run runs kubectl with a text on its standard input, and reads the objects that it prints.
func (c *Client) run(ctx context.Context, input string, args ...string) (objects []object, err error) {
	all := append([]string(nil), c.Command[1:]...)
	if c.Namespace != "" {
		all = append(all, "--namespace="+c.Namespace)
	}
	all = append(all, args...)
	cmd := exec.CommandContext(ctx, c.Command[0], all...)
	cmd.Stdin = strings.NewReader(input)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	switch message := strings.TrimSpace(stderr.String()); {
	case errors.Is(err, exec.ErrNotFound):
		return nil, fmt.Errorf("%s is needed to talk to the cluster, and is not installed: %w", c.Command[0], err)
	case err != nil:
		return nil, fmt.Errorf("%s %s: %w", strings.Join(c.Command, " "), strings.Join(args, " "), explain(message, err))
	}
	if !bytes.HasPrefix(out, []byte("{")) {
		return nil, nil // names of what was deleted
	}
	for d := json.NewDecoder(bytes.NewReader(out)); ; {
		var o object
		if err := d.Decode(&o); errors.Is(err, io.EOF) {
			return objects, nil
		} else if err != nil {
			return nil, fmt.Errorf("what kubectl prints: %w", err)
		}
		if list, ok := o["items"].([]any); ok {
			for _, item := range list {
				if o, ok := item.(object); ok {
					objects = append(objects, o)
				}
			}
			continue
		}
		objects = append(objects, o)
	}
}

// explain says what to do about an answer of kubectl's that does not say it.
func explain(message string, err error) error {
	if message == "" {
		return err
	}
	if strings.Contains(message, `no matches for kind "PodGroup"`) {
		return fmt.Errorf("%s\nThe cluster does not know this kind of gang. For Kubernetes' own, from 1.37, start kube-apiserver with "+
			"--runtime-config=scheduling.k8s.io/v1beta1=true and --feature-gates=%s; or use --for kueue or volcano, if that is what the cluster has", message, featureGates)
	}
	return errors.New(message)
}

// featureGates are what gangs and their topology need, on kube-apiserver and kube-scheduler.
const featureGates = "GenericWorkload=true,TopologyAwareWorkloadScheduling=true"

// stringAt is the string at a path of an object, or "".
func stringAt(o object, path ...string) string {
	s, _ := valueAt(o, path...).(string)
	return s
}

// labelsOf are a node's labels.
func labelsOf(node object) map[string]string {
	labels := map[string]string{}
	all, _ := valueAt(node, "metadata", "labels").(object)
	for key, value := range all {
		labels[key], _ = value.(string)
	}
	return labels
}

// valueAt is what an object holds at a path, or nil.
func valueAt(o object, path ...string) any {
	var v any = o
	for _, name := range path {
		m, ok := v.(object)
		if !ok {
			return nil
		}
		v = m[name]
	}
	return v
}
