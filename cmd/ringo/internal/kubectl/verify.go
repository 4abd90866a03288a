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
)

// Verify checks, without changing the cluster, that the scheduler is installed, that the API server
// accepts all objects and pods, and that the pods fit on the nodes now. It logs what it cannot check.
func (c *Client) Verify(ctx context.Context, s render.Submission) error {
	sets, err := c.validate(ctx, s)
	if err != nil {
		return err
	}
	if err := c.checkFit(ctx, s, sets); err != nil {
		return err
	}
	c.logf("verified: the API server accepts %s %s, and its pods fit on the nodes", s.Manifest.Kind, s.Manifest.Name)
	return nil
}

// validate performs the checks that do not depend on nodes, and returns the admitted pods.
func (c *Client) validate(ctx context.Context, s render.Submission) ([]podSet, error) {
	if err := c.checkScheduler(ctx, s); err != nil {
		return nil, err
	}
	if _, err := c.send(ctx, s.Manifest.Others, "apply", "--dry-run=server"); err != nil {
		return nil, err
	}
	if err := c.checkFields(ctx, owned(s.Manifest)); err != nil {
		return nil, err
	}
	return c.admit(ctx, s.Manifest)
}

// owned returns the objects that belong to one attempt. They are deleted if the attempt fails.
func owned(m *jobspec.Manifest) []jobspec.Object { return append(slices.Clip(m.Added), m.Workload) }

// queueResources holds the name and the queue resource of the schedulers that are add-ons.
var queueResources = map[string]struct{ scheduler, resource string }{
	"kueue":   {"Kueue", "localqueues.kueue.x-k8s.io"},
	"volcano": {"Volcano", "queues.scheduling.volcano.sh"},
	"kai":     {"KAI Scheduler", "queues.scheduling.run.ai"},
}

func (c *Client) checkScheduler(ctx context.Context, s render.Submission) error {
	if name := s.Manifest.Sets[0].Template.Text("spec", "schedulerName"); name != "" && name != "default-scheduler" {
		c.logf("not checked: whether the scheduler %s is running", name)
	}
	addOn, ok := queueResources[s.Target]
	if !ok {
		return nil
	}
	if served, err := c.serves(ctx, addOn.resource); err != nil {
		return err
	} else if !served {
		return fmt.Errorf("%s is not installed: the cluster has no resource %s; install it or use --for kubernetes",
			addOn.scheduler, addOn.resource)
	}
	queue, err := c.get(ctx, addOn.resource, s.Queue)
	if err != nil {
		return c.skipForbidden(err, "queue "+s.Queue)
	}
	if state := stringAt(queue, "status", "state"); s.Target == "volcano" && state != "Open" {
		return fmt.Errorf("queue %s has state %q, want Open", s.Queue, state)
	}
	if s.Target != "kueue" {
		return nil
	}
	if status, message := condition(queue, "Active"); status != "True" {
		return fmt.Errorf("LocalQueue %s is not active (%q); check its ClusterQueue and that Kueue is running", s.Queue, message)
	}
	return c.skipForbidden(c.checkFlavors(ctx, stringAt(queue, "spec", "clusterQueue"), s.Labels), "Kueue's topology")
}

// checkFlavors checks that a ClusterQueue has a flavor whose topology includes labels.
func (c *Client) checkFlavors(ctx context.Context, name string, labels []string) error {
	queue, err := c.get(ctx, "clusterqueues.kueue.x-k8s.io", name)
	if err != nil {
		return err
	}
	for _, group := range listAt(queue, "spec", "resourceGroups") {
		for _, entry := range listAt(group, "flavors") {
			levels, err := c.flavorLevels(ctx, stringAt(entry, "name"))
			if err != nil {
				return err
			}
			if levels != nil && !slices.ContainsFunc(labels, func(l string) bool { return !slices.Contains(levels, l) }) {
				c.logf("not checked: the quota and the flavors' node labels of ClusterQueue %s", name)
				return nil
			}
		}
	}
	return fmt.Errorf("no ResourceFlavor of ClusterQueue %s has a Topology with the levels %q; "+
		"add one, or pass Kueue's levels to --labels", name, labels)
}

// flavorLevels returns the node labels of a ResourceFlavor's topology, if it has one.
func (c *Client) flavorLevels(ctx context.Context, name string) (labels []string, err error) {
	flavor, err := c.get(ctx, "resourceflavors.kueue.x-k8s.io", name)
	if name = stringAt(flavor, "spec", "topologyName"); name == "" {
		return nil, err
	}
	topology, err := c.get(ctx, "topologies.kueue.x-k8s.io", name)
	for _, level := range listAt(topology, "spec", "levels") {
		labels = append(labels, stringAt(level, "nodeLabel"))
	}
	return labels, err
}

// checkFields checks that the API server accepts objects and keeps all of their fields.
func (c *Client) checkFields(ctx context.Context, objects []jobspec.Object) error {
	got, err := c.send(ctx, objects, "create", "--dry-run=server")
	if err != nil {
		return err
	}
	var problems []error
	for i, o := range objects {
		var sent object
		problems = append(problems, o.Decode(&sent))
		for _, path := range dropped(".spec", sent["spec"], got[i]["spec"]) {
			problems = append(problems, fmt.Errorf("the API server dropped %s%s%s", o.Text("kind"), path, remedy(path)))
		}
	}
	return errors.Join(problems...)
}

// dropped returns the paths of the nonempty fields in sent that are missing in got. It skips lists
// whose length was changed, because admission controllers may insert elements anywhere.
func dropped(path string, sent, got any) (paths []string) {
	switch sent := sent.(type) {
	case nil:
	case object:
		other, _ := got.(object)
		for _, name := range slices.Sorted(maps.Keys(sent)) {
			paths = append(paths, dropped(path+"."+name, sent[name], other[name])...)
		}
	case []any:
		other, _ := got.([]any)
		if got == nil {
			other = make([]any, len(sent))
		}
		for i := 0; i < len(sent) && len(other) == len(sent); i++ {
			paths = append(paths, dropped(fmt.Sprintf("%s[%d]", path, i), sent[i], other[i])...)
		}
	default:
		if got == nil && !reflect.ValueOf(sent).IsZero() {
			paths = []string{path}
		}
	}
	if got == nil && paths != nil {
		return []string{path}
	}
	return paths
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
