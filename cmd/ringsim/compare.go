package main

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"os/signal"
	"runtime"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/bench/chart"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/report"
)

// compareOptions holds the flags of "ringsim compare".
type compareOptions struct {
	scenario
	policies []string
	hints    []string
	seeds    int
	summary  string
	plot     string
}

// maxSeeds limits --seeds.
const maxSeeds = 1000

const compareHelp = `Simulates every combination of policy and hint level with several seeds.
Reports the reduction in mean job completion time (JCT) relative to the first
hint level, paired by seed, with its 95% confidence interval.

If jobs communicate, policies that use best-fit placement get a stronger
baseline: --placement consolidate starts a job only on the fewest possible
nodes. Use consolidate-racks for a baseline that also knows the topology.`

func compareCommand() *cobra.Command {
	o := &compareOptions{
		policies: []string{"fifo", "las", "tiresias"},
		hints:    []string{"none", "wait"},
		seeds:    5,
	}
	c, f := cli.Subcommand("compare", "compare scheduling policies and hint levels", compareHelp,
		func(c *cobra.Command) error { return o.run(c.OutOrStdout()) })

	f.Add("", "policy", "LIST", "fifo,las,tiresias", "comma-separated scheduling policies",
		cli.Into(&o.policies, parsePolicies), policies.CompleteList)
	f.Add("", "hints", "LIST", "none,wait",
		"comma-separated placement hint levels: "+hintLevels.Help(), cli.Into(&o.hints, hintLevels.List), hintLevels.CompleteList)
	f.Add("", "seeds", "N", "5", "number of seeds per combination (1 with --trace)",
		cli.Into(&o.seeds, cli.Int), cli.NoCompletion)
	f.Add("", "summary", "FILE", "", "write the summary of every run as JSON", cli.Into(&o.summary, cli.String), cli.Files)
	f.Add("", "plot", "FILE", "", "write a chart of mean JCT (.svg or .png)", cli.Into(&o.plot, cli.String), cli.Images)
	o.addFlags(f)
	o.addSimulationFlags(f)
	return c
}

// parsePolicies splits a comma-separated list of policies, keeping options with their policy. For
// example, "tiresias,limits=325/720,las" has two elements.
func parsePolicies(text string) ([]string, error) {
	var list []string
	for word := range strings.SplitSeq(text, ",") {
		isOption := strings.Contains(word, "=")
		if isOption && len(list) > 0 {
			list[len(list)-1] += "," + word
		} else {
			list = append(list, word)
		}
	}
	return list, nil
}

func (o *compareOptions) run(out io.Writer) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	if o.seeds < 1 || o.seeds > maxSeeds {
		return cli.Usagef("--seeds %d: want 1 to %d", o.seeds, maxSeeds)
	}
	if o.trace != "" {
		o.seeds = 1 // a trace has the same jobs for every seed
	} else {
		o.window = cmp.Or(o.window, sim.SteadyState)
	}
	o.consolidate = o.emulate == "" // an emulation keeps the placement of the published simulator

	// The files are created before the runs, so that a bad path fails at once. The functions that
	// write them run only in files.Finish, after the runs.
	var all []report.Series
	var files cli.OutputFiles
	defer files.Close()
	files.Add(o.summary, func(w io.Writer) error { return report.WriteSummary(w, runsOf(all)...) })
	if o.plot != "" {
		format, err := chart.PlotFormat(o.plot)
		if err != nil {
			return cli.Usagef("--plot: %w", err)
		}
		files.Add(o.plot, func(w io.Writer) error { return report.Plot(w, all, format) })
	}
	if err := files.Err(); err != nil {
		return err
	}

	var err error
	all, err = o.simulateAll(ctx)
	if err != nil {
		return err
	}

	printCaveats(all...)
	tableErr := report.WriteTable(out, all)
	filesErr := files.Finish()
	return errors.Join(tableErr, filesErr)
}

// simulateAll runs all combinations, up to GOMAXPROCS at a time. The first error cancels the rest.
func (o *compareOptions) simulateAll(ctx context.Context) ([]report.Series, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	all := make([]report.Series, 0, len(o.policies)*len(o.hints))
	for _, p := range o.policies {
		for _, h := range o.hints {
			all = append(all, report.Series{Policy: p, Hints: h, Runs: make([]report.Run, o.seeds)})
		}
	}

	progress := cli.StartProgress(os.Stderr, "simulating", len(all)*o.seeds)
	defer progress.Stop()

	var running sync.WaitGroup
	slots := make(chan struct{}, runtime.GOMAXPROCS(0))
	for _, series := range all {
		for i := range o.seeds {
			sc := o.scenario // each simulation has its own copy
			sc.seed = o.seed + uint64(i)
			sc.overrides.Hints = series.Hints

			slots <- struct{}{}
			running.Go(func() {
				defer func() { <-slots }()
				run, err := sc.simulate(ctx, series.Policy)
				if err != nil {
					cancel(err)
					return
				}
				series.Runs[i] = *run // series is a copy, but shares Runs with its element of all
				progress.Add(1)
			})
		}
	}
	running.Wait()
	return all, context.Cause(ctx)
}

// runsOf returns the runs of all series, in order.
func runsOf(all []report.Series) []report.Run {
	var runs []report.Run
	for _, series := range all {
		runs = append(runs, series.Runs...)
	}
	return runs
}

// simulate runs the scenario under one policy.
func (sc *scenario) simulate(ctx context.Context, spec string) (*report.Run, error) {
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	s, err := sc.prepare(spec)
	if err != nil {
		return nil, cli.Usagef("%w", err)
	}
	result, err := s.run(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.measure(result); err != nil {
		return nil, err
	}
	return &s.report, nil
}
