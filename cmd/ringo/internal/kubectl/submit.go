package kubectl

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/cmd/ringo/internal/jobspec"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/render"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/placement"
)

const (
	// pollInterval is the delay between status queries.
	pollInterval = 500 * time.Millisecond
	// grace is how long to tolerate API errors, or a scheduler that reports nothing.
	grace = 20 * time.Second
)

// Submit verifies and creates s, waits until all pods are scheduled, and checks the placement against h.
// If ctx is canceled, the job remains in the cluster.
func (c *Client) Submit(ctx context.Context, h *placement.Hint, s *render.Submission) error {
	hasNoGang := s.Target == "kubernetes"
	if hasNoGang && h.FitsIn == "" {
		return errors.New("the job does not fit until other pods finish, and without gang scheduling it could start partially; " +
			"retry later, or pipe the output to kubectl instead of using --submit")
	}

	workload, err := c.create(ctx, s)
	if err != nil {
		return err
	}
	name := stringAt(workload, "metadata", "name")
	c.logf("submitted %s %s, constrained to one %s", s.Manifest.Kind, name, s.Level)

	groups, err := c.waitScheduled(ctx, s, workload)
	if err != nil {
		return fmt.Errorf("stopped waiting for %s %s without deleting it: %w", s.Manifest.Kind, name, err)
	}
	return c.checkPlacement(ctx, h, groups)
}

// create verifies and creates a submission, and returns its workload. If that fails, it deletes the
// objects that the hint added, but not the user's, such as volume claims.
func (c *Client) create(ctx context.Context, s *render.Submission) (object, error) {
	if err := c.validate(ctx, s); err != nil {
		return nil, err
	}
	if _, err := c.send(ctx, s.Manifest.Others, "apply"); err != nil {
		return nil, err
	}

	created, err := c.send(ctx, owned(s.Manifest), "create")
	if err == nil {
		return created[len(created)-1], nil
	}
	if len(created) > 0 {
		_, deleteErr := c.output(ctx, created, "delete", "--wait")
		err = errors.Join(err, deleteErr)
	}
	return nil, err
}

// waitScheduled returns the node of each pod, by group, once all are scheduled.
func (c *Client) waitScheduled(ctx context.Context, s *render.Submission, workload object) (map[string][]string, error) {
	want := allPods(s.Manifest)
	began := time.Now()
	lastSuccess := began
	for {
		p, err := c.poll(ctx, s, workload)
		if err == nil {
			lastSuccess = time.Now()
		}

		switch {
		case errors.Is(err, errEnded):
			return nil, err
		case err != nil && time.Since(lastSuccess) > grace:
			return nil, err
		case err != nil: // retry
		case p.bound >= want:
			return p.nodes, nil
		case p.rejected:
			c.logf("pending: %s", p.reason)
		case time.Since(began) > grace:
			c.logf("pending: %d of %d pods exist and %d are scheduled; see kubectl describe %s", p.pods, want, p.bound, s.Manifest.Kind)
		}

		if !sleep.For(ctx, pollInterval) {
			return nil, context.Cause(ctx)
		}
	}
}

// allPods returns the number of pods that run ranks in all groups of m.
func allPods(m *jobspec.Manifest) int { return m.Groups * m.Pods() }

// progress is the scheduling state of a job.
type progress struct {
	pods, bound int
	nodes       map[string][]string // of the bound pods, by group
	rejected    bool                // the scheduler found no nodes, for the given reason
	reason      string
}

// poll returns the current state of the job.
func (c *Client) poll(ctx context.Context, s *render.Submission, workload object) (progress, error) {
	p, err := c.pollPods(ctx, s.Manifest)
	if err != nil {
		return p, err
	}

	if s.Target == "podgroup" {
		if err := c.pollPodGroup(ctx, s.Manifest, &p); err != nil {
			return p, err
		}
	}

	if p.pods < allPods(s.Manifest) { // the others may never come
		return p, c.checkActive(ctx, workload)
	}
	return p, nil
}

// pollPods returns the state of the job according to its pods. It ignores those that are being deleted.
func (c *Client) pollPods(ctx context.Context, m *jobspec.Manifest) (progress, error) {
	list, err := c.get(ctx, "pods", "-l", render.GroupLabel+"="+m.Name)
	if err != nil {
		return progress{}, err
	}

	p := progress{nodes: map[string][]string{}}
	for _, pod := range listAt(list, "items") {
		if valueAt(pod, "metadata", "deletionTimestamp") != nil {
			continue
		}
		p.pods++

		if node := stringAt(pod, "spec", "nodeName"); node != "" {
			group := stringAt(pod, "metadata", "labels", m.GroupLabel)
			p.nodes[group] = append(p.nodes[group], node)
			p.bound++
		} else if status, message := condition(pod, "PodScheduled"); status == "False" {
			p.rejected = true
			p.reason = message
		}
	}
	return p, nil
}

// pollPodGroup replaces the scheduler's verdict on the pods in p with that on their PodGroup.
func (c *Client) pollPodGroup(ctx context.Context, m *jobspec.Manifest, p *progress) error {
	group, err := c.get(ctx, "podgroups.scheduling.k8s.io", m.Name)
	if err != nil {
		return err
	}

	status, message := condition(group, "PodGroupInitiallyScheduled")
	p.rejected = status == "False"
	p.reason = message
	if status == "" && p.bound > 0 {
		// The status may just be late, but waitScheduled tolerates an error for a while.
		return fmt.Errorf("%d of %d pods are bound but the PodGroup has no status: "+
			"gang scheduling is disabled; start kube-scheduler with --feature-gates=%s", p.bound, m.Pods(), featureGates)
	}
	return nil
}

var errEnded = errors.New("it ended before its placement could be checked")

// endConditions lists the conditions with which the kinds of workloads report that they have ended.
var endConditions = []string{"Failed", "Complete", "Completed", "Succeeded"}

// checkActive returns an error if the workload has ended or was deleted, and so creates no more pods.
func (c *Client) checkActive(ctx context.Context, workload object) error {
	group, _, _ := strings.Cut(stringAt(workload, "apiVersion"), "/")
	resource := stringAt(workload, "kind") + "." + group
	current, err := c.get(ctx, resource, stringAt(workload, "metadata", "name"))
	if err != nil {
		return err
	}

	for _, name := range endConditions {
		if status, message := condition(current, name); status == "True" {
			return fmt.Errorf("%w (%s: %s)", errEnded, name, message)
		}
	}
	return nil
}

// checkPlacement compares the actual placement with the hint instead of trusting the scheduler.
func (c *Client) checkPlacement(ctx context.Context, h *placement.Hint, groups map[string][]string) error {
	nodes, err := c.get(ctx, "nodes")
	if err != nil {
		return err
	}

	locationOf := map[string]string{}
	for _, n := range listAt(nodes, "items") {
		name := stringAt(n, "metadata", "name")
		locationOf[name] = placement.LocationFromLabels(name, labelsOf(n), h)
	}

	for _, group := range slices.Sorted(maps.Keys(groups)) {
		podNodes := groups[group]

		// The hint counts ranks, so each pod stands for its share of them.
		locations := make([]string, max(h.Ranks, len(podNodes)))
		for rank := range locations {
			pod := rank * len(podNodes) / len(locations)
			locations[rank] = locationOf[podNodes[pod]]
		}

		outcome, err := h.Outcome(locations)
		switch {
		case err != nil: // not fatal: the job is running
			c.logf("placed, but cannot check the placement against the hint: %v", err)
		case outcome.Violated != "":
			return errors.New(outcome.String())
		case len(groups) > 1:
			c.logf("placed group %s: %s", group, outcome)
		default:
			c.logf("placed: %s", outcome)
		}
	}
	return nil
}
