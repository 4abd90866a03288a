package kubectl

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/cmd/ringo/internal/jobspec"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

// podSet is a number of pods as the scheduler will see them.
type podSet struct {
	inventory.Demand // of one pod

	name      string
	count     int
	auxiliary bool // not bound by the topology constraint
}

// admit returns the manifest's pods after admission, and checks the objects that they depend on.
func (c *Client) admit(ctx context.Context, m *jobspec.Manifest) ([]podSet, error) {
	var sets []podSet
	for _, set := range slices.Concat(m.Sets, m.Auxiliary) {
		pod, err := c.admitPod(ctx, m, set)
		if err == nil {
			err = c.checkClaims(ctx, m, set.Pod)
		}
		if err != nil {
			return nil, fmt.Errorf("pods of %s: %w", set.Name, err)
		}

		for _, constraint := range set.Pod.Unmodeled() {
			c.logf("not checked: %s", constraint)
		}
		sets = append(sets, podSet{
			Demand:    pod.Demand(),
			name:      set.Name,
			count:     set.Count,
			auxiliary: slices.Contains(m.Auxiliary, set),
		})
	}
	return sets, nil
}

// admitPod creates a pod in a dry run, in which admission controllers may reject it or add
// tolerations, selectors and requests. If the user may not create pods, it returns the template.
func (c *Client) admitPod(ctx context.Context, m *jobspec.Manifest, set *jobspec.PodSet) (*inventory.Pod, error) {
	var spec object
	if err := set.Template.Get("spec").Decode(&spec); err != nil {
		return nil, err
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
	admitted := &inventory.Pod{}
	if err := c.decode(ctx, admitted, []object{pod}, "create", "--dry-run=server"); err != nil {
		return set.Pod, c.skipForbidden(err, "pod admission")
	}
	return admitted, nil
}

// checkClaims checks that the pod's volume and device claims exist. It reports all missing ones.
func (c *Client) checkClaims(ctx context.Context, m *jobspec.Manifest, pod *inventory.Pod) error {
	var problems []error
	for _, volume := range pod.Spec.Volumes {
		if name := volume.PersistentVolumeClaim.ClaimName; name != "" {
			problems = append(problems, c.checkExists(ctx, m, "PersistentVolumeClaim", name))
			c.logf("not checked: which nodes can mount the volume %s", name)
		}
	}

	for _, claim := range pod.Spec.ResourceClaims {
		if name := claim.ResourceClaimName; name != "" {
			problems = append(problems, c.checkExists(ctx, m, "ResourceClaim", name))
		}
		if name := claim.ResourceClaimTemplateName; name != "" && !generatesTemplate(m, name) {
			problems = append(problems, c.checkExists(ctx, m, "ResourceClaimTemplate", name))
		}
	}
	return errors.Join(problems...)
}

// checkExists checks that an object is in the manifest or in the cluster.
func (c *Client) checkExists(ctx context.Context, m *jobspec.Manifest, kind, name string) error {
	if m.Defines(kind, name) {
		return nil
	}
	_, err := c.get(ctx, kind, name)
	return c.skipForbidden(err, kind+" "+name)
}

// generatesTemplate reports whether m has an NVIDIA ComputeDomain, whose controller will create the
// named ResourceClaimTemplate.
func generatesTemplate(m *jobspec.Manifest, name string) bool {
	return slices.ContainsFunc(m.Others, func(o jobspec.Object) bool {
		return o.Text("spec", "channel", "resourceClaimTemplate", "name") == name
	})
}
