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
	// pollInterval is how long after an answer the cluster is asked again what has become of a submission.
	pollInterval = 500 * time.Millisecond
	// grace is how long pods may have nodes before the scheduler says anything of their gang, and how long the cluster may not
	// answer.
	grace = 20 * time.Second
)

// Submit submits the hint's texts one after the other, each for as long as waiting for it pays, until the cluster has placed
// the gang. It verifies each one first, and then looks where the ranks are. When ctx ends, the submission at hand stays in the
// cluster.
func (c *Client) Submit(ctx context.Context, h *placement.Hint, r *render.Result) error {
	for i, s := range r.Submissions {
		if err := c.Verify(ctx, s.Text); err != nil {
			return err
		}
		if _, err := c.run(ctx, s.Text, "create", "-f", "-", "-o", "json"); err != nil {
			return err
		}
		last := i == len(r.Submissions)-1
		c.logf("%s is submitted, to run in one %s", h.Name, s.Level)
		nodes, err := c.waitScheduled(ctx, h, s, last)
		if err != nil {
			return err
		}
		if nodes != nil {
			return c.checkPlacement(ctx, h, nodes)
		}
		c.logf("no %s had room in %v; the next level takes its place", s.Level, s.Wait)
		if _, err := c.run(ctx, s.Text, "delete", "--cascade=foreground", "--wait", "-f", "-"); err != nil { // the PodGroup stays until its pods are gone
			return err
		}
	}
	return errors.New("there was nothing to submit")
}

func (c *Client) logf(format string, args ...any) { fmt.Fprintf(c.Log, format+"\n", args...) }

// waitScheduled returns the nodes of the job's pods once the gang is placed, or nil if its time is up.
func (c *Client) waitScheduled(ctx context.Context, h *placement.Hint, s render.Submission, last bool) (nodes []string, err error) {
	kind := gangKind(s.Text)
	began, logged := time.Now(), ""
	lastResponse, lastExpected := began, began // when the cluster last answered, and when no pod had a node, or the gang a verdict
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
		case err != nil: // once more
		case len(nodes) >= h.Ranks && (kind == "" || status == "True"):
			return nodes, nil
		case kind != "" && time.Since(lastExpected) > grace:
			return nil, fmt.Errorf("%d of %d ranks have nodes, and nobody has looked at the gang: kube-scheduler places pod by pod. Start it with --feature-gates=%s", len(nodes), h.Ranks, featureGates)
		case status == "False" && reason != logged:
			c.logf("not yet: %s", reason)
			logged = reason
		}
		if !last && (status == "False" || kind == "") && time.Since(began) >= s.Wait {
			return nil, nil
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("%s waits in the cluster for one %s: %w", h.Name, s.Level, context.Cause(ctx))
		case <-time.After(pollInterval):
		}
	}
}

// poll is the nodes of a job's pods, and what the scheduler says of the gang.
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

// gangKind is how kubectl calls the gang of a submission to kube-scheduler, or "".
func gangKind(submission string) string {
	if strings.Contains(submission, "apiVersion: scheduling.k8s.io/") {
		return "podgroups.scheduling.k8s.io"
	}
	return ""
}

// gangStatus is the status of a gang's condition: "True", "False" or, while there is none, "".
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

// checkPlacement says where the ranks are, beside what the hint wants. The cluster's own word for it is not enough.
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
	if err != nil { // the job runs all the same
		c.logf("placed, and nobody knows whether as the hint wants: %v", err)
		return nil
	}
	if o.Violated != "" {
		return errors.New(o.String())
	}
	c.logf("placed: %s", o)
	return nil
}
