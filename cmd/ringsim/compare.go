package main

import (
	"context"
	"errors"
	"io"
	"os"
	"os/signal"
	"runtime"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/sim/report"
)

// compareOptions is what "ringsim compare" takes.
type compareOptions struct {
	scenario
	policies []string
	hints    []string
	seeds    int
	summary  string
	plot     string
}

func compareCommand() *cobra.Command {
	m := &compareOptions{policies: []string{"fifo", "las", "tiresias"}, hints: []string{"none", "order"}, seeds: 5}
	c, f := cli.Subcommand("compare", "simulate several schedulers and hints, and say what the hints are worth", `Simulates each scheduler with each kind of hints on the same jobs, with
several seeds, and says how much less time jobs take with hints than without:
the mean of the differences between runs with the same seed, and their 95 %
interval.`, func(c *cobra.Command) error { return m.run(c.OutOrStdout()) })
	f.Add("", "policy", "LIST", "fifo,las,tiresias", "schedulers, separated by commas", cli.Into(&m.policies, parsePolicies), policies.CompleteList)
	f.Add("", "hints", "LIST", "none,order", "what they follow of the jobs' placement hints: "+hintLevels.Help(), cli.Into(&m.hints, hintLevels.List), hintLevels.CompleteList)
	f.Add("", "seeds", "N", "5", "how many times, each with other jobs", cli.Into(&m.seeds, cli.Int), cli.NoCompletion)
	f.Add("", "summary", "FILE", "", "every run, as JSON", cli.Into(&m.summary, cli.String), cli.Files)
	f.Add("", "plot", "FILE", "", "a picture (.svg or .png)", cli.Into(&m.plot, cli.String), cli.Images)
	m.addFlags(f)
	return c
}

// parsePolicies reads policies, whose options have commas, too: tiresias,limits=325/720,las is two.
func parsePolicies(text string) (list []string, err error) {
	for word := range strings.SplitSeq(text, ",") {
		if strings.Contains(word, "=") && len(list) > 0 {
			list[len(list)-1] += "," + word
		} else {
			list = append(list, word)
		}
	}
	return list, nil
}

func (m *compareOptions) run(out io.Writer) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if m.seeds < 1 || m.seeds > 1000 {
		return cli.Usagef("--seeds %d: give 1 to 1000", m.seeds)
	}
	if m.trace != "" {
		m.seeds = 1 // they are the same jobs each time
	}
	var all []report.Series
	var files cli.OutputFiles
	defer files.Close()
	files.Add(m.summary, func(w io.Writer) error {
		var runs []report.Run
		for _, s := range all {
			runs = append(runs, s.Runs...)
		}
		return report.WriteSummary(w, runs...)
	})
	if m.plot != "" {
		format, err := bench.PlotFormat(m.plot)
		if err != nil {
			return cli.Usagef("--plot: %w", err)
		}
		files.Add(m.plot, func(w io.Writer) error { return report.Plot(w, all, format) })
	}
	err := files.Err()
	if err != nil {
		return err
	}
	if all, err = m.simulate(ctx); err != nil {
		return err
	}
	return errors.Join(report.WriteTable(out, all), files.Finish())
}

// simulate runs all, as many at a time as there are processors.
func (m *compareOptions) simulate(ctx context.Context) ([]report.Series, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	all := make([]report.Series, 0, len(m.policies)*len(m.hints))
	for _, p := range m.policies {
		for _, h := range m.hints {
			all = append(all, report.Series{Policy: p, Hints: h, Runs: make([]report.Run, m.seeds)})
		}
	}
	progress := cli.StartProgress(os.Stderr, "simulating", len(all)*m.seeds)
	defer progress.Stop()
	var running sync.WaitGroup
	slots := make(chan struct{}, runtime.GOMAXPROCS(0))
	for i := range all {
		for seed := range m.seeds {
			w := m.scenario
			w.seed, w.overrides.Hints = m.seed+uint64(seed), all[i].Hints
			slots <- struct{}{}
			running.Go(func() {
				defer func() { <-slots }()
				run, err := w.simulate(ctx, all[i].Policy)
				if err != nil {
					cancel(err)
					return
				}
				all[i].Runs[seed] = *run
				progress.Add(1)
			})
		}
	}
	running.Wait()
	return all, context.Cause(ctx)
}

// simulate is one simulation.
func (w *scenario) simulate(ctx context.Context, spec string) (*report.Run, error) {
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	s, err := w.prepare(spec)
	if err != nil {
		return nil, cli.Usagef("%w", err)
	}
	result, err := s.run(ctx)
	if err != nil {
		return nil, err
	}
	s.report.Summary = result.Summary()
	return &s.report, nil
}
