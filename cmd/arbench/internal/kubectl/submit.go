package kubectl

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/placement/render"
)

const (
	// pollInterval is the delay between status queries.
	pollInterval = 500 * time.Millisecond
	// grace is how long to tolerate API errors, or bound pods whose PodGroup has no status.
	grace = 20 * time.Second
)

// Submit verifies and creates each submission of r in turn until the gang is scheduled, then checks
// the placement against h. A submission that is not scheduled within its Wait is deleted, except
// for the last. If ctx is canceled, the current submission remains in the cluster.
func (c *Client) Submit(ctx context.Context, h *placement.Hint, r *render.Result) error {
	for i, s := range r.Submissions {
		if err := c.Verify(ctx, s.Text); err != nil {
			return err
		}
		if _, err := c.run(ctx, s.Text, "create", "-f", "-", "-o", "json"); err != nil {
			return err
		}
		last := i == len(r.Submissions)-1
		c.logf("submitted %s, constrained to one %s", h.Name, s.Level)
		nodes, err := c.waitScheduled(ctx, h, s, last)
		if err != nil {
			return err
		}
		if nodes != nil {
			return c.checkPlacement(ctx, h, nodes)
		}
		c.logf("no %s had capacity within %v; falling back to the next level", s.Level, s.Wait)
		// The PodGroup is removed only after its pods are gone.
		if _, err := c.run(ctx, s.Text, "delete", "--cascade=foreground", "--wait", "-f", "-"); err != nil {
			return err
		}
	}
	return errors.New("hint has no submissions")
}

func (c *Client) logf(format string, args ...any) { fmt.Fprintf(c.Log, format+"\n", args...) }

// waitScheduled returns the nodes of the job's pods once the gang is scheduled, or nil if s.Wait
// expires first.
func (c *Client) waitScheduled(ctx context.Context, h *placement.Hint, s render.Submission, last bool) (nodes []string, err error) {
	kind := gangKind(s.Text)
	began, logged := time.Now(), ""
	// lastExpected is the last time at which no pod was bound or the PodGroup had a status.
	lastResponse, lastExpected := began, began
	for {
		nodes, status, reason, err := c.poll(ctx, kind, h.Name)
		switch {
		case err == nil:
			lastResponse = time.Now()
		case time.Since(lastResponse) > grace || ctx.Err() != nil:
			return nil, err
		}
		if len(nodes) == 0 || status != "" {
			lastExpected = time.Now()
		}
		switch {
		case err != nil: // retry
		case len(nodes) >= h.Ranks && (kind == "" || status == "True"):
			return nodes, nil
		case kind != "" && time.Since(lastExpected) > grace:
			return nil, fmt.Errorf("%d of %d pods are bound but the PodGroup has no status: "+
				"gang scheduling is disabled; start kube-scheduler with --feature-gates=%s", len(nodes), h.Ranks, featureGates)
		case status == "False" && reason != logged:
			c.logf("pending: %s", reason)
			logged = reason
		}
		if !last && (status == "False" || kind == "") && time.Since(began) >= s.Wait {
			return nil, nil
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("%s is still pending in the cluster, waiting for one %s: %w",
				h.Name, s.Level, context.Cause(ctx))
		case <-time.After(pollInterval):
		}
	}
}

// poll returns the nodes of the job's bound pods and the scheduling status of its gang.
func (c *Client) poll(ctx context.Context, kind, name string) (nodes []string, status, reason string, err error) {
	pods, err := c.run(ctx, "", "get", "pods", "-l", "job-name="+name, "-o", "json")
	if err != nil {
		return nil, "", "", err
	}
	for _, p := range pods {
		if n := stringAt(p, "spec", "nodeName"); n != "" {
			nodes = append(nodes, n)
		}
	}
	if kind != "" {
		status, reason, err = c.gangStatus(ctx, kind, name)
	}
	return nodes, status, reason, err
}

// gangKind returns the resource name of the submission's native PodGroup, or "" if it has none.
func gangKind(submission string) string {
	if strings.Contains(submission, "apiVersion: scheduling.k8s.io/") {
		return "podgroups.scheduling.k8s.io"
	}
	return ""
}

// gangStatus returns the PodGroup's scheduling condition: "True", "False", or "" if not yet set.
func (c *Client) gangStatus(ctx context.Context, kind, name string) (status, reason string, err error) {
	groups, err := c.run(ctx, "", "get", kind, name, "-o", "json")
	if err != nil || len(groups) == 0 {
		return "", "", err
	}
	conditions, _ := valueAt(groups[0], "status", "conditions").([]any)
	for _, condition := range conditions {
		if condition, ok := condition.(object); ok && stringAt(condition, "type") == "PodGroupInitiallyScheduled" {
			return stringAt(condition, "status"), stringAt(condition, "message"), nil
		}
	}
	return "", "", nil
}

// checkPlacement compares the actual placement with the hint instead of trusting the scheduler.
func (c *Client) checkPlacement(ctx context.Context, h *placement.Hint, rankNodes []string) error {
	nodes, err := c.run(ctx, "", "get", "nodes", "-o", "json")
	if err != nil {
		return err
	}
	locations := map[string]string{}
	for _, n := range nodes {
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
