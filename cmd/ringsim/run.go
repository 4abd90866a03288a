package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/bench/chart"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/deploy"
	"github.com/ringo-ccl/ringo/sim/report"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// runOptions holds the flags of "ringsim run".
type runOptions struct {
	scenario
	policy, jobs, summary, events, plot string
	why                                 string
}

const runHelp = `Simulates one scheduling policy and prints summary metrics.

Policy options follow the name, as in --policy tiresias,limits=325/720.
Run "ringsim policies" to list the policies and their options.`

func runCommand() *cobra.Command {
	o := &runOptions{}
	c, f := cli.Subcommand("run", "simulate one scheduling policy", runHelp,
		func(c *cobra.Command) error { return o.run(c.OutOrStdout(), o.prepare) })
	o.addRunFlags(f)
	o.addSimulationFlags(f)
	return c
}

// addRunFlags registers the flags that "ringsim deploy" shares.
func (o *runOptions) addRunFlags(f *cli.Flags) {
	o.policy = "fifo"
	f.Add("", "policy", "NAME,K=V", o.policy, "scheduling policy and its options",
		cli.Into(&o.policy, cli.String), policies.Complete)
	f.Add("", "hints", "NAME", "none",
		"placement hint level (require is for --policy kube): "+hintLevels.Help(),
		cli.Into(&o.overrides.Hints, hintLevels.Find), hintLevels.Complete)
	f.Add("", "why", "JOB", "", "print this job's events and the reasons it is queued",
		cli.Into(&o.why, cli.String), cli.NoCompletion)
	f.Add("", "jobs", "FILE", "", "write per-job results as CSV", cli.Into(&o.jobs, cli.String), cli.Files)
	f.Add("", "summary", "FILE", "", "write the summary as JSON", cli.Into(&o.summary, cli.String), cli.Files)
	f.Add("", "plot", "FILE", "", "write a chart of allocated and requested GPUs (.svg or .png)",
		cli.Into(&o.plot, cli.String), cli.Images)
	f.Add("", "events", "FILE", "", "write the event log as JSON Lines", cli.Into(&o.events, cli.String), cli.Files)
	o.addFlags(f)
}

func (o *runOptions) run(out io.Writer, prepare func(policy string) (*simulation, error)) error {
	ctx, stop := cli.SignalContext()
	defer stop()
	prepared, err := prepare(o.policy)
	if err != nil {
		return cli.Usagef("%w", err)
	}
	if err := o.explain(out, prepared); err != nil {
		return err
	}
	var result *sim.Result
	var files cli.OutputFiles
	defer files.Close()
	files.Add(o.jobs, func(w io.Writer) error { return report.WriteJobs(w, result, prepared.waits) })
	files.Add(o.summary, func(w io.Writer) error { return report.WriteSummary(w, prepared.report) })
	if o.plot != "" {
		format, err := chart.PlotFormat(o.plot)
		if err != nil {
			return cli.Usagef("--plot: %w", err)
		}
		var usage report.Usage
		prepared.observe(usage.Observe)
		files.Add(o.plot, func(w io.Writer) error { return usage.Plot(w, format) })
	}
	if err := files.Err(); err != nil {
		return err
	}
	flushEvents := func() error { return nil }
	if o.events != "" {
		f, err := os.Create(o.events)
		if err != nil {
			return cli.Usagef("%w", err)
		}
		defer f.Close()
		var observe func(sim.Event)
		observe, flushEvents = report.EventWriter(f)
		prepared.observe(observe)
	}
	result, err = prepared.runWithProgress(ctx)
	if result == nil {
		return err
	}
	err = errors.Join(err, prepared.measure(result))
	printCaveats(report.Series{Policy: o.policy, Hints: prepared.report.Hints, Runs: []report.Run{prepared.report}})
	prepared.report.Waits = report.CompareWaits(result, prepared.waits)
	return errors.Join(err, flushEvents(), summarize(out, &prepared.report, len(prepared.jobs)),
		writeDetails(out, &prepared.report), files.Finish())
}

// runWithProgress runs s and shows its progress on standard error.
func (s *simulation) runWithProgress(ctx context.Context) (*sim.Result, error) {
	if s.deployment != nil {
		return deploy.Run(ctx, s.Config, *s.deployment)
	}
	progress := cli.StartProgress(os.Stderr, "simulating", len(s.jobs))
	s.observe(func(e sim.Event) {
		if e.Type == "end" || e.Type == "cancel" {
			progress.Add(1)
		}
	})
	defer progress.Stop()
	return s.run(ctx)
}

// explain installs callbacks that print status changes of the job selected by --why.
func (o *runOptions) explain(out io.Writer, prepared *simulation) error {
	if o.why == "" {
		return nil
	}
	i := slices.IndexFunc(prepared.jobs, func(a workload.Arrival) bool { return a.Label() == o.why })
	if i < 0 {
		return cli.Usagef("--why %s: no job with that ID", o.why)
	}
	last := ""
	printStatus := func(at time.Duration, status string) {
		if status != last {
			last = status
			fmt.Fprintf(out, "%v: job %s: %s\n", at.Round(time.Second), o.why, status)
		}
	}
	prepared.ExplainID, prepared.Explain = prepared.jobs[i].ID, printStatus
	prepared.observe(func(e sim.Event) {
		if e.Job == nil || e.Job.ID != prepared.ExplainID {
			return
		}
		status := map[string]string{
			"submit": "submitted",
			"stop":   "preempted",
			"end":    "completed",
			"cancel": "canceled",
			"fail":   "requeued after a rank failure",
		}[e.Type]
		if e.Type == "start" {
			status = fmt.Sprintf("started with %d GPUs on %s", len(e.GPUs), nodeNames(prepared.Cluster, e.GPUs))
		}
		if e.TimedOut {
			status = "killed at its time limit"
		}
		printStatus(e.At, status)
	})
	return nil
}

// nodeNames returns the comma-separated names of the nodes in alloc.
func nodeNames(c *sim.Cluster, alloc []sim.GPU) string {
	var names []string
	for _, g := range alloc {
		if name := c.Nodes[c.NodeOf(g)].Name; !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return strings.Join(names, ", ")
}

// summarize prints a human-readable summary. jobs is the size of the workload.
func summarize(w io.Writer, r *report.Run, jobs int) error {
	ended := fmt.Sprint(r.Jobs)
	if r.Jobs < jobs {
		ended = fmt.Sprintf("%d of %d", r.Jobs, jobs)
	}
	duration := func(seconds float64) time.Duration { return time.Duration(seconds) * time.Second }
	return cli.WriteErr(fmt.Fprintf(w, `%s jobs completed in %v, policy %s, placement %s
job completion time  mean %v, median %v, p95 %v
queueing delay       mean %v
GPU utilization      %.0f %% (network overhead: %.1f %% of allocated GPU time)
preemptions          %d
`, ended, duration(r.Makespan), r.Policy, r.Placement, duration(r.AvgJCT), duration(r.MedianJCT),
		duration(r.P95JCT), duration(r.AvgWait), 100*r.Utilization, 100*r.LostToNetwork, r.Preemptions))
}

// maxWaitRows limits the printed table of waits.
const maxWaitRows = 30

// writeDetails prints the results that only some workloads have.
func writeDetails(w io.Writer, r *report.Run) error {
	if r.Canceled+r.TimedOut > 0 {
		fmt.Fprintf(w, "ended early          %d canceled, %d killed at the time limit\n", r.Canceled, r.TimedOut)
	}
	if r.Redone > 0 {
		fmt.Fprintf(w, "lost to failures     %.2f GPU hours\n", r.Redone/3600)
	}
	if len(r.Waits) == 0 {
		return nil
	}
	fmt.Fprintln(w)
	err := report.WriteWaits(w, r.Waits[:min(len(r.Waits), maxWaitRows)])
	if more := len(r.Waits) - maxWaitRows; more > 0 {
		fmt.Fprintf(w, "and %d more users; --summary lists all\n", more)
	}
	return err
}
