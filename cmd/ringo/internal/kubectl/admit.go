package kubectl

import (
	"context"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/cmd/ringo/internal/jobspec"
)

// admit checks that the API server accepts the manifest's pods. Otherwise the server would validate the
// pods of a custom resource only when the controller creates them.
func (c *Client) admit(ctx context.Context, m *jobspec.Manifest) error {
	if m.UsesRuntime() {
		c.logf("not checked: pod admission, because the pod template is in the job's runtime")
		return nil
	}

	for _, set := range slices.Concat(m.Sets, m.Auxiliary) {
		if err := c.admitPod(ctx, m, set); err != nil {
			return fmt.Errorf("pods of %s: %w", set.Name, err)
		}
	}
	return nil
}

// admitPod creates a pod in a dry run, in which admission controllers may reject it.
func (c *Client) admitPod(ctx context.Context, m *jobspec.Manifest, set *jobspec.PodSet) error {
	var spec object
	if err := set.Template.Get("spec").Decode(&spec); err != nil {
		return err
	}

	// These fields would refer to objects that do not exist yet.
	delete(spec, "schedulingGroup")
	if m.Defines("ServiceAccount", stringAt(spec, "serviceAccountName")) {
		delete(spec, "serviceAccountName")
	}
	if m.Defines("PriorityClass", stringAt(spec, "priorityClassName")) {
		delete(spec, "priorityClassName")
	}

	pod := object{
		"apiVersion": "v1",
		"kind":       "Pod",
		"metadata": object{
			"generateName": m.Name + "-",
			"namespace":    m.Namespace,
			"labels":       set.Pod.Metadata.Labels,
			"annotations":  set.Pod.Metadata.Annotations,
		},
		"spec": spec,
	}
	_, err := c.output(ctx, []object{pod}, "create", "--dry-run=server")
	return c.skipForbidden(err, "pod admission")
}
