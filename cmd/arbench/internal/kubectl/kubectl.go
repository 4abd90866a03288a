// Package kubectl submits jobs with placement hints to Kubernetes and verifies that the cluster
// honors them. The API server silently drops fields whose feature gate is disabled.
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

// Client accesses the cluster through kubectl, using the user's context and credentials.
type Client struct {
	// Command is the executable and its leading arguments, such as {"kubectl", "--context", "lab"}.
	Command []string
	// Namespace overrides kubectl's default namespace if it is not empty.
	Namespace string
	// Log receives progress messages.
	Log io.Writer
}

// object is a decoded Kubernetes object.
type object = map[string]any

// run runs kubectl with input on standard input and decodes the objects it prints.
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
		return nil, fmt.Errorf("%s is required to access the cluster but is not installed: %w", c.Command[0], err)
	case err != nil:
		return nil, fmt.Errorf("%s %s: %w", strings.Join(c.Command, " "), strings.Join(args, " "), explain(message, err))
	}
	if !bytes.HasPrefix(out, []byte("{")) {
		return nil, nil // kubectl delete prints plain text
	}
	for d := json.NewDecoder(bytes.NewReader(out)); ; {
		var o object
		if err := d.Decode(&o); errors.Is(err, io.EOF) {
			return objects, nil
		} else if err != nil {
			return nil, fmt.Errorf("parse kubectl output: %w", err)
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

// explain converts kubectl's error output to an error, adding a fix for known problems.
func explain(message string, err error) error {
	if message == "" {
		return err
	}
	if strings.Contains(message, `no matches for kind "PodGroup"`) {
		return fmt.Errorf("%s\nThe cluster does not support this PodGroup API. "+
			"For native gang scheduling (Kubernetes 1.37 or later), start kube-apiserver with "+
			"--runtime-config=scheduling.k8s.io/v1beta1=true and --feature-gates=%s; "+
			"or use --for kueue or volcano if one is installed", message, featureGates)
	}
	return errors.New(message)
}

// featureGates enables topology-aware gang scheduling in kube-apiserver and kube-scheduler.
const featureGates = "GenericWorkload=true,TopologyAwareWorkloadScheduling=true"

// stringAt returns the string at path in o, or "".
func stringAt(o object, path ...string) string {
	s, _ := valueAt(o, path...).(string)
	return s
}

// labelsOf returns the labels of node.
func labelsOf(node object) map[string]string {
	labels := map[string]string{}
	all, _ := valueAt(node, "metadata", "labels").(object)
	for key, value := range all {
		labels[key], _ = value.(string)
	}
	return labels
}

// valueAt returns the value at path in o, or nil.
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
