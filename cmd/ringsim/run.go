package main

import (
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
	"github.com/ringo-ccl/ringo/sim/report"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// runOptions holds the flags of "ringsim run".
type runOptions struct {
	scenario
	policy string
	why    string // label of the job to explain

	// Paths of the output files; empty if not wanted.
	jobs    string
	summary string
	events  string
	plot    string
}

const runHelp = `Simulates one scheduling policy and prints summary metrics.

Policy options follow the name, as in --policy tiresias,limits=325/720.
Run "ringsim policies" to list the policies and their options.`

func runCommand() *cobra.Command {
	o := &runOptions{}
	c, f := cli.Subcommand("run", "simulate one scheduling policy", runHelp,
		func(c *cobra.Command) error { return o.run(c.OutOrStdout(), o.prepare) })
	c.SuggestFor = []string{"exec"}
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

	f.AddOutput("", "jobs", "write per-job results as CSV", &o.jobs, cli.Files)
	f.AddOutput("", "summary", "write the summary as JSON", &o.summary, cli.Files)
	f.AddOutput("", "plot", "write a chart of allocated and requested GPUs (.svg or .png)",
		&o.plot, cli.Images)
	f.AddOutput("", "events", "write the event log as JSON Lines", &o.events, cli.Files)

	o.addFlags(f)
}

// run runs the simulation that prepare returns, prints its summary to out and writes the output files.
func (o *runOptions) run(out io.Writer, prepare func(policy string) (*simulation, error)) error {
	ctx, stop := cli.SignalContext()
	defer stop()

	s, err := prepare(o.policy)
	if err != nil {
		return cli.Usagef("%w", err)
	}
	if err := o.explain(out, s); err != nil {
		return err
	}

	// The files are created before the run, so that a bad path fails at once. The functions that
	// write them run only in files.Finish, after the run.
	var result *sim.Result
	var files cli.OutputFiles
	defer files.Close()
	files.Add(o.jobs, func(w io.Writer) error { return report.WriteJobs(w, result, s.waits) })
	files.Add(o.summary, func(w io.Writer) error { return report.WriteSummary(w, s.report) })
	if err := o.addPlot(&files, s); err != nil {
		return err
	}
	if err := files.Err(); err != nil {
		return err
	}

	// Events are written during the run.
	flushEvents := func() error { return nil }
	if o.events != "" {
		eventLog, err := os.Create(o.events)
		if err != nil {
			return cli.Usagef("%w", err)
		}
		defer eventLog.Close()

		writeEvent, flush := report.EventWriter(eventLog)
		s.observe(writeEvent)
		flushEvents = flush
	}

	// A run that fails may have a partial result, which is reported along with the error.
	var runErr error
	result, runErr = s.runWithProgress(ctx)
	if result == nil {
		return runErr
	}
	measureErr := s.measure(result)
	noteCaveats(s.series())
	s.report.Waits = report.CompareWaits(result, s.waits)

	eventsErr := flushEvents()
	summaryErr := summarize(out, &s.report, len(s.jobs))
	detailsErr := writeDetails(out, &s.report)
	filesErr := files.Finish()
	return errors.Join(runErr, measureErr, eventsErr, summaryErr, detailsErr, filesErr)
}

// addPlot adds the chart of --plot to files, and makes s record the GPU usage that it shows.
func (o *runOptions) addPlot(files *cli.OutputFiles, s *simulation) error {
	if o.plot == "" {
		return nil
	}
	format, err := chart.PlotFormat(o.plot)
	if err != nil {
		return cli.Usagef("--plot: %w", err)
	}

	var usage report.Usage
	s.observe(usage.Observe)
	files.Add(o.plot, func(w io.Writer) error { return usage.Plot(w, format) })
	return nil
}

// explain installs callbacks that print status changes of the job selected by --why.
func (o *runOptions) explain(out io.Writer, s *simulation) error {
	if o.why == "" {
		return nil
	}
	i := slices.IndexFunc(s.jobs, func(a workload.Arrival) bool { return a.Label() == o.why })
	if i < 0 {
		return cli.Usagef("--why %s: no job with that ID", o.why)
	}

	lastStatus := ""
	printStatus := func(at time.Duration, status string) {
		if status != lastStatus {
			lastStatus = status
			fmt.Fprintf(out, "%v: job %s: %s\n", at.Round(time.Second), o.why, status)
		}
	}

	// Explain gives the reasons why the job is queued, and the events give everything else.
	s.ExplainID = s.jobs[i].ID
	s.Explain = printStatus
	s.observe(func(e sim.Event) {
		if e.Job != nil && e.Job.ID == s.ExplainID {
			printStatus(e.At, describeEvent(s.Cluster, e))
		}
	})
	return nil
}

// describeEvent returns the status of a job after the event e.
func describeEvent(c *sim.Cluster, e sim.Event) string {
	if e.TimedOut {
		return "killed at its time limit"
	}

	switch e.Type {
	case "submit":
		return "submitted"
	case "start":
		return fmt.Sprintf("started with %d GPUs on %s", len(e.GPUs), nodeNames(c, e.GPUs))
	case "stop":
		return "preempted"
	case "end":
		return "completed"
	case "cancel":
		return "canceled"
	case "fail":
		return "requeued after a rank failure"
	default:
		return ""
	}
}

// nodeNames returns the comma-separated names of the nodes in alloc.
func nodeNames(c *sim.Cluster, alloc []sim.GPU) string {
	var names []string
	for _, g := range alloc {
		name := c.Nodes[c.NodeOf(g)].Name
		if !slices.Contains(names, name) {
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

	fmt.Fprintf(w, "%s jobs completed in %v, policy %s, placement %s\n", ended, wholeSeconds(r.Makespan), r.Policy, r.Placement)
	if r.Jobs > 0 {
		fmt.Fprintf(w, "job completion time  mean %v, median %v, p95 %v\n",
			wholeSeconds(r.AvgJCT), wholeSeconds(r.MedianJCT), wholeSeconds(r.P95JCT))
		fmt.Fprintf(w, "wait                 mean %v (the queueing delay before the first start)\n", wholeSeconds(r.AvgWait))
		fmt.Fprintf(w, "total wait           mean %v (also after preemptions)\n", wholeSeconds(r.AvgTotalWait))
	}
	fmt.Fprintf(w, "GPU utilization      %.0f %% (network overhead: %.1f %% of allocated GPU time)\n", 100*r.Utilization, 100*r.LostToNetwork)
	_, err := fmt.Fprintf(w, "preemptions          %d\n", r.Preemptions)
	return err
}

// wholeSeconds converts seconds to a duration, dropping the fraction.
func wholeSeconds(seconds float64) time.Duration {
	return time.Duration(seconds) * time.Second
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
	shown := min(len(r.Waits), maxWaitRows)
	err := report.WriteWaits(w, r.Waits[:shown])
	if more := len(r.Waits) - shown; more > 0 {
		fmt.Fprintf(w, "and %d more users; --summary lists all\n", more)
	}
	return err
}
