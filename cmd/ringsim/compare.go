package main

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/bench/chart"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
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
baseline, --placement consolidate-racks: a job starts only on the fewest
possible nodes, within one rack if it can. If hints are compared too, two more
rows put them in perspective. "best rule" is the best of the baseline and of the
placements that wait for the fewest racks; none of them uses hints. "free
network" is the policy with --cost none, which shows how much there is to gain.`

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
	f.AddOutput("", "summary", "write the summary of every run as JSON", &o.summary, cli.Files)
	f.AddOutput("", "plot", "write a chart of mean JCT (.svg or .png)", &o.plot, cli.Images)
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

	noteCaveats(all...)
	tableErr := report.WriteTable(out, all)
	filesErr := files.Finish()
	return errors.Join(tableErr, filesErr)
}

// A variant is one way to run a policy: a row of the table, or a candidate for the best rule.
type variant struct {
	scenario
	policy, label string
}

// simulateAll returns the rows of the table.
func (o *compareOptions) simulateAll(ctx context.Context) ([]report.Series, error) {
	var variants []variant
	for _, spec := range o.policies {
		ofPolicy, err := o.variants(spec)
		if err != nil {
			return nil, cli.Usagef("%w", err)
		}
		variants = append(variants, ofPolicy...)
	}

	all, err := o.simulateVariants(ctx, variants)
	if err != nil {
		return nil, err
	}
	return report.KeepBestRules(all), nil
}

// variants returns a policy at each hint level, followed by the references for its hints if they matter.
func (o *compareOptions) variants(spec string) ([]variant, error) {
	var variants []variant
	for _, level := range o.hints {
		v := variant{scenario: o.scenario, policy: spec, label: level}
		v.overrides.Hints = level
		variants = append(variants, v)
	}

	usesHints := slices.ContainsFunc(o.hints, func(level string) bool { return level != "none" })
	if !usesHints || !o.needsMessageSizes() {
		return variants, nil
	}
	unhinted := o.scenario
	s, err := unhinted.prepare(spec)
	if err != nil {
		return nil, err
	}
	if !s.communicates {
		return variants, nil
	}

	for _, name := range o.rules(s) {
		v := variant{scenario: o.scenario, policy: spec, label: report.BestRule}
		v.isReference = true
		v.overrides.Placement = name
		variants = append(variants, v)
	}

	// On a free network, no placement is worth waiting for.
	free := variant{scenario: o.scenario, policy: spec, label: report.FreeNetwork}
	free.isReference = true
	free.isFreeNetwork = o.cost == "ring"
	free.cost = "none"
	free.consolidate = false
	free.overrides.Placement = ""
	return append(variants, free), nil
}

// rules returns the names of the placements without hints that compete with that of baseline.
//
// Any scheduler that knows the racks avoids the worst placements, without knowing a job's traffic. Hints should
// get no credit for that, so they are compared with the best of these rules.
func (o *compareOptions) rules(baseline *simulation) []string {
	if baseline.program != "" {
		return nil // another program places the jobs
	}

	nodes := baseline.Cluster.Nodes
	hasRacks := slices.ContainsFunc(nodes, func(n sim.Node) bool { return n.Location != nodes[0].Location })
	rules := policy.RackRules
	if !hasRacks {
		rules = []policy.Placement{policy.ConsolidateRacks} // the others would do the same
	}

	var names []string
	for _, rule := range rules {
		isSimulated := rule.Name == baseline.report.Placement && slices.Contains(o.hints, "none")
		if !isSimulated {
			names = append(names, rule.Name)
		}
	}
	return names
}

// simulateVariants runs each variant with all seeds, up to GOMAXPROCS at a time. The first error cancels
// the rest.
func (o *compareOptions) simulateVariants(ctx context.Context, variants []variant) ([]report.Series, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	progress := cli.StartProgress(os.Stderr, "simulating", len(variants)*o.seeds)
	defer progress.Stop()

	var all []report.Series
	var running sync.WaitGroup
	slots := make(chan struct{}, runtime.GOMAXPROCS(0))
	for _, v := range variants {
		runs := make([]report.Run, o.seeds)
		all = append(all, report.Series{Policy: v.policy, Hints: v.label, Runs: runs})

		for i := range runs {
			sc := v.scenario // each simulation has its own copy
			sc.seed = o.seed + uint64(i)

			slots <- struct{}{}
			running.Go(func() {
				defer func() { <-slots }()
				run, err := sc.simulate(ctx, v.policy)
				if err != nil {
					cancel(err)
					return
				}
				runs[i] = *run
				runs[i].Hints = v.label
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
