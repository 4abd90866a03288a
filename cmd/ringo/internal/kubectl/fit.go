package kubectl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/cmd/internal/inventory"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/jobspec"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/render"
)

// errBusy means that the job would fit if other pods finished.
var errBusy = errors.New("the pods cannot be scheduled until others finish")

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

// podSet is a number of pods as the scheduler will see them.
type podSet struct {
	inventory.Demand
	name      string
	count     int
	auxiliary bool // not bound by the topology constraint
}

// admit returns the manifest's pods after admission, and checks the objects that they depend on.
func (c *Client) admit(ctx context.Context, m *jobspec.Manifest) (sets []podSet, err error) {
	for i, set := range slices.Concat(m.Sets, m.Auxiliary) {
		pod, err := c.admitPod(ctx, m, set)
		if err == nil {
			err = c.checkClaims(ctx, m, set.Pod)
		}
		if err != nil {
			return nil, fmt.Errorf("pods of %s: %w", set.Name, err)
		}
		for _, name := range set.Pod.Unmodeled() {
			c.logf("not checked: %s", name)
		}
		sets = append(sets, podSet{pod.Demand(), set.Name, set.Count, i >= len(m.Sets)})
	}
	return sets, nil
}

// admitPod creates a pod in a dry run, in which admission controllers may reject it or add
// tolerations, selectors and requests.
func (c *Client) admitPod(ctx context.Context, m *jobspec.Manifest, set *jobspec.PodSet) (*inventory.Pod, error) {
	var spec object
	if err := set.Template.Get("spec").Decode(&spec); err != nil {
		return nil, err
	}
	// These refer to objects that do not exist yet.
	delete(spec, "schedulingGroup")
	for key, kind := range map[string]string{"serviceAccountName": "ServiceAccount", "priorityClassName": "PriorityClass"} {
		if m.Defines(kind, stringAt(spec, key)) {
			delete(spec, key)
		}
	}
	metadata := object{
		"generateName": m.Name + "-", "namespace": m.Namespace,
		"labels": set.Pod.Metadata.Labels, "annotations": set.Pod.Metadata.Annotations,
	}
	input := []object{{"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}}
	pod := &inventory.Pod{}
	if err := c.decode(ctx, pod, input, "create", "--dry-run=server"); err != nil {
		return set.Pod, c.skipForbidden(err, "pod admission")
	}
	return pod, nil
}

// checkClaims checks that the pod's volume and device claims exist.
func (c *Client) checkClaims(ctx context.Context, m *jobspec.Manifest, pod *inventory.Pod) error {
	var problems []error
	check := func(kind, name string) {
		if name != "" && !m.Defines(kind, name) {
			_, err := c.get(ctx, kind, name)
			problems = append(problems, c.skipForbidden(err, kind+" "+name))
		}
	}
	for _, v := range pod.Spec.Volumes {
		if name := v.PersistentVolumeClaim.ClaimName; name != "" {
			check("PersistentVolumeClaim", name)
			c.logf("not checked: which nodes can mount the volume %s", name)
		}
	}
	for _, claim := range pod.Spec.ResourceClaims {
		check("ResourceClaim", claim.ResourceClaimName)
		if !slices.ContainsFunc(m.Others, func(o jobspec.Object) bool { // NVIDIA's ComputeDomain creates a template
			return o.Text("spec", "channel", "resourceClaimTemplate", "name") == claim.ResourceClaimTemplateName
		}) {
			check("ResourceClaimTemplate", claim.ResourceClaimTemplateName)
		}
	}
	return errors.Join(problems...)
}

// checkFit checks that the pods fit on the nodes and in the namespace's quotas. The error wraps
// errBusy if only other pods are in the way.
func (c *Client) checkFit(ctx context.Context, s render.Submission, sets []podSet) error {
	cluster, err := c.Cluster(ctx, inventory.Options{})
	if err != nil {
		return err
	}
	for _, label := range s.Labels {
		if err := cluster.CheckLabel(label); err != nil {
			return err
		}
	}
	var quotas struct{ Items []quota }
	if err := c.skipForbidden(c.decode(ctx, &quotas, nil, "get", "resourcequotas"), "resource quotas"); err != nil {
		return err
	}
	check := func(loaded bool) error {
		problems := []error{fitInDomain(cluster, s, sets, loaded)}
		for _, q := range quotas.Items {
			problems = append(problems, q.check(sets, loaded))
		}
		return errors.Join(problems...)
	}
	if err := check(false); err != nil {
		return fmt.Errorf("the pods cannot be scheduled: %w", err)
	}
	if err := check(true); err != nil {
		return fmt.Errorf("%w: %w", errBusy, err)
	}
	return nil
}

// quota is a ResourceQuota.
type quota struct {
	Metadata struct{ Name string }
	Spec     struct{ Scopes, ScopeSelector any }
	Status   struct{ Hard, Used inventory.Resources }
}

// check compares the pods' requests with a quota that applies to all pods.
func (q *quota) check(sets []podSet, loaded bool) error {
	if q.Spec.Scopes != nil || q.Spec.ScopeSelector != nil {
		return nil
	}
	total := inventory.Resources{}
	for _, set := range sets {
		total.Add(set.Resources, set.count)
	}
	for _, name := range slices.Sorted(maps.Keys(q.Status.Hard)) {
		want, left := total[strings.TrimPrefix(name, "requests.")], q.Status.Hard[name]
		if loaded {
			left = max(left-q.Status.Used[name], 0)
		}
		if want > left+1e-6 {
			return fmt.Errorf("ResourceQuota %s leaves %v of %s, want %v", q.Metadata.Name, left, name, want)
		}
	}
	return nil
}

// fitInDomain tries each domain of the submission's level and returns the error for the best one.
// If loaded is false, it ignores other pods.
func fitInDomain(cluster *inventory.Cluster, s render.Submission, sets []podSet, loaded bool) (err error) {
	domains := map[string][]*inventory.Node{}
	for _, n := range cluster.Nodes {
		if value := n.Labels[s.Within]; value != "" || s.Within == "" {
			domains[value] = append(domains[value], n)
		}
	}
	most := -1
	for _, value := range slices.Sorted(maps.Keys(domains)) {
		placed, problem := firstFit(cluster, domains[value], sets, loaded)
		if problem == nil {
			return nil
		}
		if placed > most {
			most, err = placed, fmt.Errorf("in one %s, %w", s.Level, problem)
		}
	}
	return err
}

// firstFit places the sets in turn, starting with those that the fewest nodes can run. It returns
// the number of pods placed.
func firstFit(cluster *inventory.Cluster, domain []*inventory.Node, sets []podSet, loaded bool) (placed int, err error) {
	choices := func(set podSet) (total int) {
		for _, n := range domain {
			units, _ := cluster.Fit(n, set.Demand, nil)
			total += min(units, 1)
		}
		return total
	}
	used := map[*inventory.Node]inventory.Resources{}
	for _, set := range slices.SortedStableFunc(slices.Values(sets), func(a, b podSet) int { return choices(a) - choices(b) }) {
		nodes, left, reasons := domain, set.count, inventory.Reasons{}
		if set.auxiliary {
			nodes = cluster.Nodes
		}
		for _, n := range nodes {
			if used[n] == nil {
				if used[n] = (inventory.Resources{}); loaded {
					used[n].Add(n.Used, 1)
				}
			}
			units, reason := cluster.Fit(n, set.Demand, used[n])
			units = min(units, left)
			used[n].Add(set.Resources, units)
			left, placed = left-units, placed+units
			reasons[cmp.Or(reason, "filled by this job")]++
		}
		if left > 0 {
			return placed, fmt.Errorf("%d of the %d pods of %s fit; nodes: %v", set.count-left, set.count, set.name, reasons)
		}
	}
	return placed, nil
}
