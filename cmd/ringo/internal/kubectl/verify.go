package kubectl

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/cmd/ringo/internal/jobspec"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/render"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

// Verify checks, without changing the cluster, that the scheduler is installed, that the API server
// accepts all objects and pods, and that nodes have the hint's labels. It logs what it cannot check.
func (c *Client) Verify(ctx context.Context, s *render.Submission) error {
	if err := c.validate(ctx, s); err != nil {
		return err
	}

	c.logf("verified: the API server accepts %s %s", s.Manifest.Kind, s.Manifest.Name)
	return nil
}

func (c *Client) validate(ctx context.Context, s *render.Submission) error {
	if err := c.checkScheduler(ctx, s); err != nil {
		return err
	}
	if _, err := c.send(ctx, s.Manifest.Others, "apply", "--dry-run=server"); err != nil {
		return err
	}
	if err := c.checkFields(ctx, owned(s.Manifest)); err != nil {
		return err
	}
	if err := c.admit(ctx, s.Manifest); err != nil {
		return err
	}
	return c.checkLabels(ctx, s.Labels)
}

// checkLabels checks that some node has each label. A job that needs another would be pending forever.
func (c *Client) checkLabels(ctx context.Context, labels []string) error {
	nodes, err := c.output(ctx, nil, "get", "nodes", "-o", "json")
	if err != nil {
		return err
	}
	cluster, err := inventory.Parse(inventory.Options{}, inventory.File{Name: "nodes", Text: nodes})
	if err != nil {
		return err
	}

	for _, label := range labels {
		if err := cluster.CheckLabel(label); err != nil {
			return err
		}
	}
	return nil
}

// owned returns the objects that the hint adds, followed by the workload.
func owned(m *jobspec.Manifest) []jobspec.Object {
	return slices.Concat(m.Added, []jobspec.Object{m.Workload})
}

// An addOn is a scheduler that is not part of Kubernetes.
type addOn struct{ name, queueResource string }

// addOns holds the add-ons by target.
var addOns = map[string]addOn{
	"kueue":   {"Kueue", "localqueues.kueue.x-k8s.io"},
	"volcano": {"Volcano", "queues.scheduling.volcano.sh"},
}

// checkScheduler checks that the add-on of s, if any, is installed and that its queue accepts jobs.
func (c *Client) checkScheduler(ctx context.Context, s *render.Submission) error {
	schedulerName := s.Manifest.Sets[0].Template.Text("spec", "schedulerName")
	if schedulerName != "" && schedulerName != "default-scheduler" {
		c.logf("not checked: whether the scheduler %s is running", schedulerName)
	}

	scheduler, ok := addOns[s.Target]
	if !ok {
		return nil
	}
	installed, err := c.serves(ctx, scheduler.queueResource)
	if err != nil {
		return err
	}
	if !installed {
		return fmt.Errorf("%s is not installed: the cluster has no resource %s; install it or use --for kubernetes",
			scheduler.name, scheduler.queueResource)
	}

	queue, err := c.get(ctx, scheduler.queueResource, s.Queue)
	if err != nil {
		return c.skipForbidden(err, "queue "+s.Queue)
	}
	switch s.Target {
	case "volcano":
		if state := stringAt(queue, "status", "state"); state != "Open" {
			return fmt.Errorf("queue %s has state %q, want Open", s.Queue, state)
		}
	case "kueue":
		return c.checkLocalQueue(ctx, s, queue)
	}
	return nil
}

// checkLocalQueue checks that a queue of Kueue is active and knows the levels that s relies on. The
// levels are at the end of a chain of references: LocalQueue, ClusterQueue, ResourceFlavor, Topology.
func (c *Client) checkLocalQueue(ctx context.Context, s *render.Submission, queue object) error {
	if status, message := condition(queue, "Active"); status != "True" {
		return fmt.Errorf("LocalQueue %s is not active (%q); check its ClusterQueue and that Kueue is running", s.Queue, message)
	}

	err := c.checkFlavors(ctx, stringAt(queue, "spec", "clusterQueue"), s.Labels)
	return c.skipForbidden(err, "Kueue's topology")
}

// checkFlavors checks that a ClusterQueue has a flavor whose topology includes labels.
func (c *Client) checkFlavors(ctx context.Context, clusterQueue string, labels []string) error {
	queue, err := c.get(ctx, "clusterqueues.kueue.x-k8s.io", clusterQueue)
	if err != nil {
		return err
	}

	for _, group := range listAt(queue, "spec", "resourceGroups") {
		for _, flavor := range listAt(group, "flavors") {
			levels, err := c.flavorLevels(ctx, stringAt(flavor, "name"))
			if err != nil {
				return err
			}
			if len(levels) > 0 && containsAll(levels, labels) {
				c.logf("not checked: the quota and the flavors' node labels of ClusterQueue %s", clusterQueue)
				return nil
			}
		}
	}
	return fmt.Errorf("no ResourceFlavor of ClusterQueue %s has a Topology with the levels %q; "+
		"add one, or pass Kueue's levels to --labels", clusterQueue, labels)
}

func containsAll(list, wanted []string) bool {
	for _, s := range wanted {
		if !slices.Contains(list, s) {
			return false
		}
	}
	return true
}

// flavorLevels returns the node labels of a ResourceFlavor's topology, if it has one.
func (c *Client) flavorLevels(ctx context.Context, name string) ([]string, error) {
	flavor, err := c.get(ctx, "resourceflavors.kueue.x-k8s.io", name)
	if err != nil {
		return nil, err
	}
	topologyName := stringAt(flavor, "spec", "topologyName")
	if topologyName == "" {
		return nil, nil
	}

	topology, err := c.get(ctx, "topologies.kueue.x-k8s.io", topologyName)
	if err != nil {
		return nil, err
	}
	var labels []string
	for _, level := range listAt(topology, "spec", "levels") {
		labels = append(labels, stringAt(level, "nodeLabel"))
	}
	return labels, nil
}

// checkFields checks that the API server accepts objects and keeps all of their fields.
func (c *Client) checkFields(ctx context.Context, objects []jobspec.Object) error {
	responses, err := c.send(ctx, objects, "create", "--dry-run=server")
	if err != nil {
		return err
	}

	var problems []error
	for i, o := range objects {
		var sent object
		_ = o.Decode(&sent) // it succeeded in send
		for _, path := range dropped(".spec", sent["spec"], responses[i]["spec"]) {
			problems = append(problems, fmt.Errorf("the API server dropped %s%s%s", o.Text("kind"), path, remedy(path)))
		}
	}
	return errors.Join(problems...)
}

// dropped returns the paths of the nonempty fields in sent that are missing in got. If a whole object
// or list is missing, it returns only the path of that.
func dropped(path string, sent, got any) []string {
	if got == nil {
		if isEmpty(sent) { // the API server omits empty values
			return nil
		}
		return []string{path}
	}

	var paths []string
	switch sent := sent.(type) {
	case object:
		gotFields, _ := got.(object)
		for _, name := range slices.Sorted(maps.Keys(sent)) {
			paths = append(paths, dropped(path+"."+name, sent[name], gotFields[name])...)
		}
	case []any:
		gotItems, _ := got.([]any)
		if len(gotItems) != len(sent) { // admission controllers may insert elements anywhere
			return nil
		}
		for i := range sent {
			paths = append(paths, dropped(fmt.Sprintf("%s[%d]", path, i), sent[i], gotItems[i])...)
		}
	}
	return paths
}

// isEmpty reports whether a decoded JSON value is zero or contains only zeros.
func isEmpty(value any) bool {
	switch value := value.(type) {
	case nil:
		return true
	case object:
		return isEmpty(slices.Collect(maps.Values(value)))
	case []any:
		for _, item := range value {
			if !isEmpty(item) {
				return false
			}
		}
		return true
	}
	return reflect.ValueOf(value).IsZero()
}

// remedy returns the effect of dropping the field at path and the fix, if known.
func remedy(path string) string {
	switch {
	case strings.Contains(path, "schedulingGroup"):
		return ", which disables gang scheduling; start kube-apiserver and kube-scheduler with --feature-gates=" + featureGates
	case strings.Contains(path, "schedulingConstraints"):
		return ", which disables topology constraints; " +
			"start kube-apiserver and kube-scheduler with --feature-gates=TopologyAwareWorkloadScheduling=true"
	}
	return ""
}
