package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/report"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// runOptions is what "ringsim run" takes.
type runOptions struct {
	scenario
	policy, jobs, summary, events, plot string
	why                                 int
}

func runCommand() *cobra.Command {
	s := &runOptions{policy: "fifo", why: -1}
	c, f := cli.Subcommand("run", "simulate one scheduler", `Simulates one scheduler, and prints what became of the jobs.

ringsim policies lists the schedulers with their options, which follow the
name: --policy tiresias,limits=325/720.`, func(c *cobra.Command) error { return s.run(c.OutOrStdout()) })
	f.Add("", "policy", "NAME,K=V", s.policy, "the scheduler", cli.Into(&s.policy, cli.String), policies.Complete)
	f.Add("", "hints", "NAME", "none", "what it follows of the jobs' placement hints, each with what stands before it: "+hintLevels.Help(), cli.Into(&s.overrides.Hints, hintLevels.Find), hintLevels.Complete)
	f.Add("", "why", "JOB", "", "say why that job waits, whenever the reason changes", cli.Into(&s.why, cli.Int), cli.NoCompletion)
	f.Add("", "jobs", "FILE", "", "a line for each job, as CSV", cli.Into(&s.jobs, cli.String), cli.Files)
	f.Add("", "summary", "FILE", "", "the summary, as JSON", cli.Into(&s.summary, cli.String), cli.Files)
	f.Add("", "plot", "FILE", "", "a picture of the GPUs that jobs have and want (.svg or .png)", cli.Into(&s.plot, cli.String), cli.Images)
	f.Add("", "events", "FILE", "", "every event, as a line of JSON", cli.Into(&s.events, cli.String), cli.Files)
	s.addFlags(f)
	return c
}

func (s *runOptions) run(out io.Writer) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	prepared, err := s.prepare(s.policy)
	if err != nil {
		return cli.Usagef("%w", err)
	}
	if s.why >= 0 && !slices.ContainsFunc(prepared.jobs, func(a workload.Arrival) bool { return a.ID == s.why }) {
		return cli.Usagef("--why %d: no job has that number", s.why)
	}
	var result *sim.Result
	var files cli.OutputFiles
	defer files.Close()
	files.Add(s.jobs, func(w io.Writer) error { return report.WriteJobs(w, result) })
	files.Add(s.summary, func(w io.Writer) error { return report.WriteSummary(w, prepared.report) })
	if s.plot != "" {
		format, err := bench.PlotFormat(s.plot)
		if err != nil {
			return cli.Usagef("--plot: %w", err)
		}
		var usage report.Usage
		prepared.observe(usage.Observe)
		files.Add(s.plot, func(w io.Writer) error { return usage.Plot(w, format) })
	}
	if err := files.Err(); err != nil {
		return err
	}
	flushEvents := func() error { return nil }
	if s.events != "" {
		f, err := os.Create(s.events)
		if err != nil {
			return cli.Usagef("%w", err)
		}
		defer f.Close()
		var observe func(sim.Event)
		observe, flushEvents = report.EventWriter(f)
		prepared.observe(observe)
	}
	s.explain(out, prepared)
	progress := cli.StartProgress(os.Stderr, "simulating", len(prepared.jobs))
	prepared.observe(func(e sim.Event) {
		if e.Type == "end" {
			progress.Add(1)
		}
	})
	result, err = prepared.run(ctx)
	progress.Stop()
	if result == nil {
		return err
	}
	prepared.report.Summary = result.Summary()
	return errors.Join(err, flushEvents(), summarize(out, &prepared.report, len(prepared.jobs)), files.Finish())
}

// explain prints why a job waits.
func (s *runOptions) explain(out io.Writer, prepared *simulation) {
	if s.why < 0 {
		return
	}
	last := ""
	printStatus := func(at time.Duration, status string) {
		if status != last {
			last = status
			fmt.Fprintf(out, "%v: job %d: %s\n", at.Round(time.Second), s.why, status)
		}
	}
	prepared.ExplainID, prepared.Explain = s.why, printStatus
	prepared.observe(func(e sim.Event) {
		if e.Job == nil || e.Job.ID != s.why {
			return
		}
		status := map[string]string{"submit": "is submitted", "stop": "loses its GPUs to others", "end": "ends", "fail": "loses a rank"}[e.Type]
		if e.Type == "start" {
			status = fmt.Sprintf("gets %d GPUs on %s", len(e.GPUs), nodeNames(prepared.Cluster, e.GPUs))
		}
		printStatus(e.At, status)
	})
}

// nodeNames names the nodes of GPUs.
func nodeNames(c *sim.Cluster, alloc []sim.GPU) string {
	var names []string
	for _, g := range alloc {
		if name := c.Nodes[c.NodeOf(g)].Name; !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return strings.Join(names, ", ")
}

// summarize prints a run for people.
func summarize(w io.Writer, r *report.Run, jobs int) error {
	ended := fmt.Sprint(r.Jobs)
	if r.Jobs < jobs {
		ended = fmt.Sprintf("%d of %d", r.Jobs, jobs)
	}
	duration := func(seconds float64) time.Duration { return time.Duration(seconds) * time.Second }
	return cli.WriteErr(fmt.Fprintf(w, `%s jobs ended in %v, %s, placement %s
from submission to end   %v on average, median %v, 95 %% within %v
before the first start   %v on average
GPUs in use              %.0f %% of the time, %.1f %% of that lost to the network
preemptions              %d
`, ended, duration(r.Makespan), r.Policy, r.Placement, duration(r.AvgJCT), duration(r.MedianJCT), duration(r.P95JCT), duration(r.AvgWait), 100*r.Utilization, 100*r.LostToNetwork, r.Preemptions))
}
