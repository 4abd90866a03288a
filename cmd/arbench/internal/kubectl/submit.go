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
	// pause is how long after an answer the cluster is asked again what has become of a submission.
	pause = 500 * time.Millisecond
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
		c.say("%s is submitted, to run in one %s", h.Name, s.Level)
		nodes, err := c.await(ctx, h, s, last)
		if err != nil {
			return err
		}
		if nodes != nil {
			return c.compare(ctx, h, nodes)
		}
		c.say("no %s had room in %v; the next level takes its place", s.Level, s.Wait)
		if _, err := c.run(ctx, s.Text, "delete", "--cascade=foreground", "--wait", "-f", "-"); err != nil { // the PodGroup stays until its pods are gone
			return err
		}
	}
	return errors.New("there was nothing to submit")
}

func (c *Client) say(format string, args ...any) { fmt.Fprintf(c.Log, format+"\n", args...) }

// await returns the nodes of the job's pods once the gang is placed, or nil if its time is up.
func (c *Client) await(ctx context.Context, h *placement.Hint, s render.Submission, last bool) (nodes []string, err error) {
	kind := gangKind(s.Text)
	began, told := time.Now(), ""
	answered, silent := began, began // when the cluster last answered, and when no pod had a node, or the gang a verdict
	for {
		nodes, verdict, why, err := c.look(ctx, kind, h.Name)
		switch {
		case err == nil:
			answered = time.Now()
		case time.Since(answered) > grace || ctx.Err() != nil:
			return nil, err
		}
		if len(nodes) == 0 || verdict != "" {
			silent = time.Now()
		}
		switch {
		case err != nil: // once more
		case len(nodes) >= h.Ranks && (kind == "" || verdict == "True"):
			return nodes, nil
		case kind != "" && time.Since(silent) > grace:
			return nil, fmt.Errorf("%d of %d ranks have nodes, and nobody has looked at the gang: kube-scheduler places pod by pod. Start it with --feature-gates=%s", len(nodes), h.Ranks, gates)
		case verdict == "False" && why != told:
			c.say("not yet: %s", why)
			told = why
		}
		if !last && (verdict == "False" || kind == "") && time.Since(began) >= s.Wait {
			return nil, nil
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("%s waits in the cluster for one %s: %w", h.Name, s.Level, context.Cause(ctx))
		case <-time.After(pause):
		}
	}
}

// look is the nodes of a job's pods, and what the scheduler says of the gang.
func (c *Client) look(ctx context.Context, kind, name string) (nodes []string, verdict, why string, err error) {
	pods, err := c.run(ctx, "", "get", "pods", "-l", "job-name="+name, "-o", "json")
	if err != nil {
		return nil, "", "", err
	}
	for _, p := range pods {
		if n := text(p, "spec", "nodeName"); n != "" {
			nodes = append(nodes, n)
		}
	}
	if kind != "" {
		verdict, why, err = c.verdict(ctx, kind, name)
	}
	return nodes, verdict, why, err
}

// gangKind is how kubectl calls the gang of a submission to kube-scheduler, or "".
func gangKind(submission string) string {
	if strings.Contains(submission, "apiVersion: scheduling.k8s.io/") {
		return "podgroups.scheduling.k8s.io"
	}
	return ""
}

// verdict is the status of a gang's condition: "True", "False" or, while there is none, "".
func (c *Client) verdict(ctx context.Context, kind, name string) (status, why string, err error) {
	groups, err := c.run(ctx, "", "get", kind, name, "-o", "json")
	if err != nil || len(groups) == 0 {
		return "", "", err
	}
	conditions, _ := at(groups[0], "status", "conditions").([]any)
	for _, each := range conditions {
		if each, ok := each.(object); ok && text(each, "type") == "PodGroupInitiallyScheduled" {
			return text(each, "status"), text(each, "message"), nil
		}
	}
	return "", "", nil
}

// compare says where the ranks are, beside what the hint wants. The cluster's own word for it is not enough.
func (c *Client) compare(ctx context.Context, h *placement.Hint, of []string) error {
	nodes, err := c.run(ctx, "", "get", "nodes", "-o", "json")
	if err != nil {
		return err
	}
	places := map[string]string{}
	for _, n := range nodes {
		name := text(n, "metadata", "name")
		places[name] = placement.LocationFromLabels(name, labelsOf(n), h)
	}
	var ranks []string
	for _, n := range of {
		ranks = append(ranks, places[n])
	}
	o, err := h.Outcome(ranks)
	if err != nil { // the job runs all the same
		c.say("placed, and nobody knows whether as the hint wants: %v", err)
		return nil
	}
	if o.Violated != "" {
		return errors.New(o.String())
	}
	c.say("placed: %s", o)
	return nil
}
