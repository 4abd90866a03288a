package kubectl

import (
	"context"
	"errors"
	"fmt"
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

// Submit verifies and creates each submission of r in turn until all pods are scheduled, then checks
// the placement against h. A submission that is not scheduled within its Wait is deleted, except
// for the last. The manifest's other objects, such as volume claims, are applied and never deleted.
// If ctx is canceled, the current submission remains in the cluster.
func (c *Client) Submit(ctx context.Context, h *placement.Hint, r *render.Result) error {
	for i, s := range r.Submissions {
		created, err := c.create(ctx, s)
		if err != nil {
			return err
		}
		workload := created[len(created)-1]
		name := stringAt(workload, "metadata", "name")
		c.logf("submitted %s %s, constrained to one %s", s.Manifest.Kind, name, s.Level)

		hasFallback := i < len(r.Submissions)-1
		nodes, err := c.waitScheduled(ctx, s, workload, hasFallback)
		if err != nil {
			return fmt.Errorf("stopped waiting for %s %s without deleting it: %w", s.Manifest.Kind, name, err)
		}
		if nodes != nil {
			return c.checkPlacement(ctx, h, nodes)
		}

		c.logf("no %s had capacity within %v; falling back to the next level", s.Level, s.Wait)
		if err := c.remove(ctx, created); err != nil {
			return err
		}
	}
	return errors.New("hint has no submissions")
}

// create verifies and creates a submission. It returns the objects of the attempt, the workload last.
func (c *Client) create(ctx context.Context, s render.Submission) ([]object, error) {
	sets, err := c.validate(ctx, s)
	if err != nil {
		return nil, err
	}

	err = c.checkFit(ctx, s, sets)
	busy := errors.Is(err, errBusy)
	switch {
	case busy && s.Target == "kubernetes":
		return nil, fmt.Errorf("%w; without gang scheduling the job could start partially, so retry later "+
			"or pipe the output to kubectl instead of using --submit", err)
	case busy: // a gang scheduler holds the job back until all its pods fit
		c.logf("%v", err)
	case err != nil:
		return nil, err
	}

	if _, err := c.send(ctx, s.Manifest.Others, "apply"); err != nil {
		return nil, err
	}
	created, err := c.send(ctx, owned(s.Manifest), "create")
	if err != nil && len(created) > 0 {
		removeErr := c.remove(ctx, created)
		return nil, errors.Join(err, removeErr)
	}
	return created, err
}

// remove deletes objects and waits until their pods are gone.
func (c *Client) remove(ctx context.Context, objects []object) error {
	_, err := c.output(ctx, objects, "delete", "--cascade=foreground", "--wait")
	return err
}

// waitScheduled returns the nodes of the job's pods once all are scheduled. If there is a fallback, it
// returns nil once s.Wait has passed and the scheduler rejects the job. It never gives up on a job
// that has a scheduled pod, or that the scheduler has not considered yet.
func (c *Client) waitScheduled(ctx context.Context, s render.Submission, workload object, hasFallback bool) ([]string, error) {
	want := s.Manifest.Pods()
	began := time.Now()
	lastSuccess := began
	for {
		p, err := c.poll(ctx, s, workload)
		if err == nil {
			lastSuccess = time.Now()
		}
		waited := time.Since(began)
		mayFallBack := hasFallback && len(p.nodes) == 0 && waited >= s.Wait

		switch {
		case errors.Is(err, errEnded), err != nil && time.Since(lastSuccess) > grace:
			return nil, err
		case err != nil: // retry
		case len(p.nodes) >= want:
			return p.nodes, nil
		case p.rejected && mayFallBack:
			return nil, nil
		case p.rejected:
			c.logf("pending: %s", p.reason)
		case waited > grace:
			c.logf("pending: %d of %d pods exist and %d are scheduled; see kubectl describe %s",
				p.pods, want, len(p.nodes), s.Manifest.Kind)
		}

		if !sleep.For(ctx, pollInterval) {
			return nil, context.Cause(ctx)
		}
	}
}

// progress is the scheduling state of a job.
type progress struct {
	pods     int      // that exist
	nodes    []string // of the bound pods
	rejected bool     // the scheduler found no nodes, for the given reason
	reason   string
}

// poll returns the current state of the job.
func (c *Client) poll(ctx context.Context, s render.Submission, workload object) (progress, error) {
	p, err := c.pollPods(ctx, s.Manifest)
	if err != nil {
		return p, err
	}

	hasPodGroup := s.Target == "podgroup" || s.Target == "ringsched"
	if hasPodGroup {
		if err := c.pollPodGroup(ctx, s.Manifest, &p); err != nil {
			return p, err
		}
	}

	if p.pods < s.Manifest.Pods() { // the others may never come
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

	var p progress
	for _, pod := range listAt(list, "items") {
		if valueAt(pod, "metadata", "deletionTimestamp") != nil {
			continue
		}
		p.pods++

		if node := stringAt(pod, "spec", "nodeName"); node != "" {
			p.nodes = append(p.nodes, node)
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
	if status == "" && len(p.nodes) > 0 {
		// The status may just be late, but waitScheduled tolerates an error for a while.
		return fmt.Errorf("%d of %d pods are bound but the PodGroup has no status: "+
			"gang scheduling is disabled; start kube-scheduler with --feature-gates=%s", len(p.nodes), m.Pods(), featureGates)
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
func (c *Client) checkPlacement(ctx context.Context, h *placement.Hint, podNodes []string) error {
	nodes, err := c.get(ctx, "nodes")
	if err != nil {
		return err
	}

	locationOf := map[string]string{}
	for _, n := range listAt(nodes, "items") {
		name := stringAt(n, "metadata", "name")
		locationOf[name] = placement.LocationFromLabels(name, labelsOf(n), h)
	}
	var podLocations []string
	for _, name := range podNodes {
		podLocations = append(podLocations, locationOf[name])
	}

	outcome, err := h.Outcome(podLocations)
	if err != nil { // not fatal: the job is running
		c.logf("placed, but cannot check the placement against the hint: %v", err)
		return nil
	}
	if outcome.Violated != "" {
		return errors.New(outcome.String())
	}
	c.logf("placed: %s", outcome)
	return nil
}
