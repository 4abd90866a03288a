// Package kubectl submits jobs with placement hints to Kubernetes and verifies that the cluster
// honors them. The API server silently drops fields whose feature gate is disabled.
//
// [Client.Verify] checks the scheduler and the objects (verify.go) and the pods (admit.go). Whether they
// fit is left to the scheduler. [Client.Submit] runs the same checks, creates the job and waits until it
// is scheduled. A check for which the user lacks permission is logged and skipped.
package kubectl

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/cmd/ringo/internal/jobspec"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/render"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

// featureGates enables topology-aware gang scheduling in kube-apiserver and kube-scheduler.
const featureGates = "GenericWorkload=true,TopologyAwareWorkloadScheduling=true"

// ErrNoPodGroups explains what kube-scheduler's gangs require.
var ErrNoPodGroups = errors.New("the cluster does not support PodGroups, which require Kubernetes 1.37 with " +
	"--runtime-config=" + render.PodGroupAPI + "=true and --feature-gates=" + featureGates)

// Client accesses the cluster through kubectl, using the user's context and credentials.
type Client struct {
	// Command is the executable and its leading arguments, such as {"kubectl", "--context", "lab"}.
	Command []string
	// Namespace overrides kubectl's default namespace if it is not empty.
	Namespace string
	// Log receives progress messages.
	Log io.Writer

	logged map[string]bool
}

// output runs kubectl and returns its output. It passes input, if any, as a file.
func (c *Client) output(ctx context.Context, input []object, args ...string) ([]byte, error) {
	var stdin, stderr bytes.Buffer
	for _, o := range input {
		if err := json.NewEncoder(&stdin).Encode(o); err != nil {
			return nil, err
		}
	}

	cmd := exec.CommandContext(ctx, c.Command[0], slices.Concat(c.Command[1:], args)...)
	cmd.Stdin = &stdin
	cmd.Stderr = &stderr
	if input != nil { // the objects name their own namespaces
		cmd.Args = append(cmd.Args, "-f", "-")
	} else if c.Namespace != "" {
		cmd.Args = append(cmd.Args, "--namespace="+c.Namespace)
	}

	out, err := cmd.Output()
	switch {
	case errors.Is(err, exec.ErrNotFound):
		return nil, fmt.Errorf("%s is required to access the cluster but is not installed: %w", c.Command[0], err)
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case err != nil:
		// The text is all that tells kubectl's errors apart; see skipForbidden and HasPodGroups.
		message := cmp.Or(strings.TrimSpace(stderr.String()), err.Error())
		return nil, fmt.Errorf("kubectl %s: %s", strings.Join(args, " "), message)
	}
	return out, nil
}

// decode runs kubectl and stores the object that it prints in v.
func (c *Client) decode(ctx context.Context, v any, input []object, args ...string) error {
	args = slices.Concat(args, []string{"-o", "json"})
	out, err := c.output(ctx, input, args...)
	if err != nil {
		return err
	}

	if err := json.Unmarshal(out, v); err != nil {
		return fmt.Errorf("parse kubectl output: %w", err)
	}
	return nil
}

// get returns an object or a list.
func (c *Client) get(ctx context.Context, args ...string) (object, error) {
	var o object
	err := c.decode(ctx, &o, nil, append([]string{"get"}, args...)...)
	return o, err
}

// send runs a command such as create on each object and returns the responses up to the first error.
func (c *Client) send(ctx context.Context, objects []jobspec.Object, args ...string) (responses []object, err error) {
	for _, o := range objects {
		var sent, response object
		if err := o.Decode(&sent); err != nil {
			return responses, err
		}
		if err := c.decode(ctx, &response, []object{sent}, args...); err != nil {
			return responses, err
		}
		responses = append(responses, response)
	}
	return responses, nil
}

// Cluster returns the nodes and, if the user may list all pods, the resources in use.
func (c *Client) Cluster(ctx context.Context, opts inventory.Options) (*inventory.Cluster, error) {
	nodes, err := c.output(ctx, nil, "get", "nodes", "-o", "json")
	if err != nil {
		return nil, err
	}
	files := []inventory.File{{Name: "nodes", Text: nodes}}

	pods, err := c.output(ctx, nil, "get", "pods", "--all-namespaces", "-o", "json",
		"--field-selector=status.phase!=Succeeded,status.phase!=Failed")
	if err == nil {
		files = append(files, inventory.File{Name: "pods", Text: pods})
	}
	if err := c.skipForbidden(err, "resources used by other pods"); err != nil {
		return nil, err
	}

	return inventory.Parse(opts, files...)
}

// serves reports whether the API server has the group of a resource, given as "plural.group".
func (c *Client) serves(ctx context.Context, resource string) (bool, error) {
	versions, err := c.output(ctx, nil, "api-versions") // one group/version per line
	if err != nil {
		return false, err
	}

	_, group, _ := strings.Cut(resource, ".")
	for line := range strings.Lines(string(versions)) {
		if strings.HasPrefix(line, group+"/") {
			return true, nil
		}
	}
	return false, nil
}

// HasPodGroups reports whether the API server supports kube-scheduler's gangs.
func (c *Client) HasPodGroups(ctx context.Context) (bool, error) {
	resources, err := c.output(ctx, nil, "get", "--raw", "/apis/"+render.PodGroupAPI)
	if err != nil {
		if strings.Contains(err.Error(), "(NotFound)") { // the API version is not served at all
			return false, nil
		}
		return false, err
	}
	return bytes.Contains(resources, []byte(`"podgroups"`)), nil
}

// forbidden matches an authorization failure, but not a rejection by an admission controller.
var forbidden = regexp.MustCompile(`is forbidden: User .* cannot \w+ resource`)

// skipForbidden returns err, unless the user lacks a permission. It then logs the skipped check.
func (c *Client) skipForbidden(err error, check string) error {
	if err != nil && forbidden.MatchString(err.Error()) {
		c.logf("not checked: %s (permission denied)", check)
		return nil
	}
	return err
}

// logf logs each distinct message once, because every poll repeats them.
func (c *Client) logf(format string, args ...any) {
	message := fmt.Sprintf(format, args...)
	if c.logged[message] {
		return
	}

	if c.logged == nil {
		c.logged = map[string]bool{}
	}
	c.logged[message] = true
	fmt.Fprintln(c.Log, message)
}
