package kubectl

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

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
		nodes, err := c.waitScheduled(ctx, s, workload, i == len(r.Submissions)-1)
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
	switch err := c.checkFit(ctx, s, sets); {
	case errors.Is(err, errBusy) && s.Target == "kubernetes":
		return nil, fmt.Errorf("%w; without gang scheduling the job could start partially, so retry later "+
			"or pipe the output to kubectl instead of using --submit", err)
	case errors.Is(err, errBusy):
		c.logf("%v", err)
	case err != nil:
		return nil, err
	}
	if _, err := c.send(ctx, s.Manifest.Others, "apply"); err != nil {
		return nil, err
	}
	created, err := c.send(ctx, owned(s.Manifest), "create")
	if err != nil && created != nil {
		err = errors.Join(err, c.remove(ctx, created))
	}
	return created, err
}

// remove deletes objects and waits until their pods are gone.
func (c *Client) remove(ctx context.Context, objects []object) error {
	_, err := c.output(ctx, objects, "delete", "--cascade=foreground", "--wait")
	return err
}

// waitScheduled returns the nodes of the job's pods once all are scheduled, or nil if the scheduler
// still rejects all of them after s.Wait.
func (c *Client) waitScheduled(ctx context.Context, s render.Submission, workload object, last bool) ([]string, error) {
	began, want := time.Now(), s.Manifest.Pods()
	lastHealthy := began
	for {
		p, err := c.poll(ctx, s)
		if err == nil && p.pods < want {
			err = c.checkActive(ctx, workload)
		}
		if err == nil {
			lastHealthy = time.Now()
		}
		waited := time.Since(began)
		switch {
		case errors.Is(err, errEnded), err != nil && time.Since(lastHealthy) > grace:
			return nil, err
		case err != nil: // retry
		case len(p.nodes) >= want:
			return p.nodes, nil
		case !last && len(p.nodes) == 0 && p.rejected && waited >= s.Wait:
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

var errEnded = errors.New("it ended before its placement could be checked")

// checkActive returns an error if the workload has ended or was deleted, and so creates no more pods.
func (c *Client) checkActive(ctx context.Context, workload object) error {
	group, _, _ := strings.Cut(stringAt(workload, "apiVersion"), "/")
	current, err := c.get(ctx, stringAt(workload, "kind")+"."+group, stringAt(workload, "metadata", "name"))
	if err != nil {
		return err
	}
	for _, name := range []string{"Failed", "Complete", "Completed", "Succeeded"} {
		if status, message := condition(current, name); status == "True" {
			return fmt.Errorf("%w (%s: %s)", errEnded, name, message)
		}
	}
	return nil
}

// progress is the scheduling state of a job.
type progress struct {
	pods     int
	nodes    []string // of the bound pods
	rejected bool     // the scheduler found no nodes, for the given reason
	reason   string
}

func (c *Client) poll(ctx context.Context, s render.Submission) (p progress, err error) {
	list, err := c.get(ctx, "pods", "-l", render.GroupLabel+"="+s.Manifest.Name)
	for _, pod := range listAt(list, "items") {
		if valueAt(pod, "metadata", "deletionTimestamp") != nil {
			continue
		}
		p.pods++
		if node := stringAt(pod, "spec", "nodeName"); node != "" {
			p.nodes = append(p.nodes, node)
		} else if status, message := condition(pod, "PodScheduled"); status == "False" {
			p.rejected, p.reason = true, message
		}
	}
	if err != nil || s.Target != "podgroup" && s.Target != "ringsched" {
		return p, err
	}
	group, err := c.get(ctx, "podgroups.scheduling.k8s.io", s.Manifest.Name)
	status, message := condition(group, "PodGroupInitiallyScheduled")
	p.rejected, p.reason = status == "False", message
	if err == nil && status == "" && len(p.nodes) > 0 {
		err = fmt.Errorf("%d of %d pods are bound but the PodGroup has no status: "+
			"gang scheduling is disabled; start kube-scheduler with --feature-gates=%s", len(p.nodes), s.Manifest.Pods(), featureGates)
	}
	return p, err
}

// checkPlacement compares the actual placement with the hint instead of trusting the scheduler.
func (c *Client) checkPlacement(ctx context.Context, h *placement.Hint, rankNodes []string) error {
	nodes, err := c.get(ctx, "nodes")
	if err != nil {
		return err
	}
	locations := map[string]string{}
	for _, n := range listAt(nodes, "items") {
		name := stringAt(n, "metadata", "name")
		locations[name] = placement.LocationFromLabels(name, labelsOf(n), h)
	}
	var ranks []string
	for _, n := range rankNodes {
		ranks = append(ranks, locations[n])
	}
	o, err := h.Outcome(ranks)
	if err != nil { // not fatal: the job is running
		c.logf("placed, but cannot check the placement against the hint: %v", err)
		return nil
	}
	if o.Violated != "" {
		return errors.New(o.String())
	}
	c.logf("placed: %s", o)
	return nil
}
