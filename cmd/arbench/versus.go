package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/versus"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// versusOptions holds the flags of "arbench vs".
type versusOptions struct {
	job             versus.Job
	ranks           []int
	suite           versus.Suite
	rounds          int
	limit           time.Duration
	json, csv, plot string
	series          bench.Sizes // set by -b, -e and -f
	mode            bench.Mode
}

// versusCommand returns the "vs" subcommand.
func versusCommand() *cobra.Command {
	v := &versusOptions{ranks: []int{2}, rounds: 5, limit: 3 * time.Minute, mode: bench.Latency,
		job: versus.Job{Transport: "shm", Collective: "allreduce", Type: "float32",
			Iterations: 20000, WarmUp: 5000, Budget: 300 * time.Millisecond,
			Sizes: []int{4, 64, 1 << 10, 8 << 10, 64 << 10, 512 << 10, 1 << 20, 4 << 20, 16 << 20, 64 << 20, 256 << 20}},
		series: bench.Sizes{First: 4, Factor: 4},
		suite:  versus.Suite{Peers: versus.Peers(), Memory: []string{"registered", "unregistered"}}}
	peers := cli.Choice{Noun: "peer", Available: versus.Peers()}
	c, f := cli.Subcommand("vs", "compare Ringo with other libraries",
		`Benchmark Ringo and other libraries in interleaved rounds, and report times in
microseconds and per-round ratios.

PEERS is a comma-separated list of `+peers.Help()+`.
The default is all of them. Missing libraries are skipped and listed with
installation instructions.`, nil)
	c.Use, c.ValidArgsFunction = "vs [PEERS] [flags]", peers.CompleteList
	c.Args = func(_ *cobra.Command, args []string) error {
		if len(args) == 0 {
			return nil
		}
		if err := cli.Into(&v.suite.Peers, peers.List)(strings.Join(args, ",")); err != nil {
			return cli.Usagef("%w", err)
		}
		return nil
	}
	c.RunE = func(c *cobra.Command, _ []string) error {
		if err := v.complete(c.Flags().Changed); err != nil {
			return err
		}
		return v.run(c.OutOrStdout())
	}
	v.declare(f)
	return c
}

func (v *versusOptions) declare(f *cli.Flags) {
	j := &v.job
	transports := cli.Choice{Noun: "transport", Available: []string{"shm", "tcp"}}
	shared := cli.Choice{Noun: "collective", Available: versus.Collectives()}
	elements := cli.Choice{Noun: "type", Available: []string{"float32", "bfloat16"}, Aliases: types.Aliases}
	f.Add("", "np", "N,N,...", "2", "rank counts to benchmark", cli.Into(&v.ranks, parseRankCounts), cli.NoCompletion)
	f.Add("t", "transport", "NAME", "shm", "shm or tcp", cli.Into(&j.Transport, transports.Find), transports.Complete)
	f.Add("C", "collective", "NAME", "allreduce", shared.Help(), cli.Into(&j.Collective, shared.Find), shared.Complete)
	f.Add("d", "datatype", "TYPE", "float32", "float32 or bfloat16", cli.Into(&j.Type, elements.Find), elements.Complete)
	f.Add("", "sizes", "LIST", "", "comma-separated sizes (default 4, 64, 1K, 8K, 64K, 512K, 1M, 4M, 16M, 64M, 256M)",
		cli.Into(&j.Sizes, parseSizes), cli.NoCompletion)
	f.Add("b", "minbytes", "SIZE", "", "minimum size, instead of --sizes",
		cli.Into(&v.series.First, bench.ParseSize), cli.NoCompletion)
	f.Add("e", "maxbytes", "SIZE", "", "maximum size, instead of --sizes",
		cli.Into(&v.series.Last, bench.ParseSize), cli.NoCompletion)
	f.Add("f", "stepfactor", "K", "4", "multiplication factor between sizes",
		cli.Into(&v.series.Factor, cli.Int), cli.NoCompletion)
	f.Add("n", "iters", "N", "20000", "maximum timed iterations per size", cli.Into(&j.Iterations, cli.Int), cli.NoCompletion)
	f.Add("w", "warmup-iters", "N", "5000", "maximum warmup iterations per size", cli.Into(&j.WarmUp, cli.Int), cli.NoCompletion)
	f.Add("", "budget", "TIME", "300ms", "approximate time limit per size, applied equally to all libraries",
		cli.Into(&j.Budget, cli.Duration), cli.NoCompletion)
	f.Add("", "rounds", "N", "5", "number of rounds", cli.Into(&v.rounds, cli.Int), cli.NoCompletion)
	f.Add("", "quick", "", "", "run at most 3 rounds and skip peer configurations that rarely win",
		cli.Into(&v.suite.Quick, strconv.ParseBool), cli.NoCompletion)
	f.Add("", "mode", "MODE", "latency", "latency (barrier before each iteration) or throughput (no barrier)",
		cli.Into(&v.mode, cli.OneOf[bench.Mode](modes)), modes.Complete)
	f.Add("", "memory", "LIST", "registered,unregistered",
		"buffer allocation for Ringo: registered, unregistered, huge",
		cli.Into(&v.suite.Memory, memoryKinds.List), memoryKinds.CompleteList)
	f.Add("", "rewrite", "", "", "rewrite the input and read the result in each iteration",
		cli.Into(&j.Rewrite, strconv.ParseBool), cli.NoCompletion)
	f.Add("", "limit", "TIME", "3m", "timeout for each benchmark command", cli.Into(&v.limit, cli.Duration), cli.NoCompletion)
	f.Add("", "peers", "DIR", "",
		"directory of the programs built by bench/peers (default peers next to the arbench executable)",
		cli.Into(&v.suite.Bin, cli.String), cli.Dirs)
	f.Add("J", "output-file", "FILE", "", "write JSON to FILE", cli.Into(&v.json, cli.String), cli.Files)
	f.Add("", "csv", "FILE", "", "write the raw samples to FILE as CSV", cli.Into(&v.csv, cli.String), cli.Files)
	f.Add("", "plot", "FILE", "", "plot time against size (.svg or .png)", cli.Into(&v.plot, cli.String), cli.Images)
}

// validate returns an error for the first invalid option.
func (v *versusOptions) validate() error {
	switch {
	case v.rounds < 1:
		return cli.Usagef("--rounds %d: want at least 1", v.rounds)
	case v.job.Iterations < 1 || v.job.WarmUp < 0 || v.job.Budget <= 0:
		return cli.Usagef("-n %d -w %d --budget %v: want -n of at least 1, non-negative -w and a positive budget",
			v.job.Iterations, v.job.WarmUp, v.job.Budget)
	case v.limit <= 0:
		return cli.Usagef("--limit %v: want a positive duration", v.limit)
	case v.plot != "":
		if _, err := bench.PlotFormat(v.plot); err != nil {
			return cli.Usagef("--plot: %w", err)
		}
	}
	return nil
}

// complete validates the flags and derives the remaining options.
func (v *versusOptions) complete(isSet func(name string) bool) error {
	if err := v.validate(); err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	v.suite.Arbench = self
	if v.suite.Bin == "" {
		v.suite.Bin = filepath.Join(filepath.Dir(self), "peers")
	}
	if v.suite.Quick {
		v.rounds = min(v.rounds, 3)
	}
	v.job.Throughput = v.mode == bench.Throughput
	if isSet("minbytes") || isSet("maxbytes") {
		fitSizes(&v.series, isSet)
		if err := v.series.Validate(); err != nil {
			return cli.Usagef("%w; see -b, -e and -f", err)
		}
		v.job.Sizes = v.series.List()
	}
	if err := checkElementSizes(v.job.Sizes); err != nil {
		return err
	}
	return v.checkPeers()
}

// checkPeers rejects an explicitly named peer that has no configuration for the job.
func (v *versusOptions) checkPeers() error {
	if len(v.suite.Peers) == len(versus.Peers()) {
		return nil // with all peers selected, unsupported ones are skipped
	}
	for _, peer := range v.suite.Peers {
		single := v.suite
		single.Peers = []string{peer}
		if !slices.ContainsFunc(single.Commands(v.job), func(x versus.Command) bool { return x.Library == peer }) {
			return cli.Usagef("%s has no benchmark for -t %s -C %s -d %s at these sizes; "+
				"change the options or omit this peer", peer, v.job.Transport, v.job.Collective, v.job.Type)
		}
	}
	return nil
}

// run checks the output paths and runs the comparison. If interrupted, it reports partial results.
func (v *versusOptions) run(out io.Writer) error {
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) { // respect nohup
		signals = append(signals, syscall.SIGHUP) // children are in other process groups and miss it
	}
	ctx, stop := signal.NotifyContext(context.Background(), signals...)
	defer stop()
	var r *versus.Results
	var files cli.OutputFiles
	defer files.Close()
	files.Add(v.json, func(w io.Writer) error { return r.WriteJSON(w) })
	files.Add(v.csv, func(w io.Writer) error { return r.WriteCSV(w) })
	format, _ := bench.PlotFormat(v.plot) // checked by validate
	files.Add(v.plot, func(w io.Writer) error { return r.Plot(w, format) })
	err := files.Err()
	if err != nil {
		return err
	}
	config := versus.Config{Rounds: v.rounds, Limit: v.limit, Commands: v.suite.Commands,
		Log: func(line string) { fmt.Fprintln(os.Stderr, line) }}
	for _, ranks := range v.ranks {
		j := v.job
		j.Ranks = ranks
		config.Jobs = append(config.Jobs, j)
	}
	r, err = versus.Run(ctx, config)
	if err != nil && (r == nil || ctx.Err() == nil) {
		return err
	}
	if n := r.Failed(); n > 0 && err == nil {
		err = fmt.Errorf("%d Ringo benchmark runs failed; see the report", n)
	}
	return errors.Join(err, r.WriteMarkdown(out), files.Finish())
}

// parseRankCounts parses a comma-separated list of world sizes.
func parseRankCounts(text string) (counts []int, err error) {
	for word := range strings.SplitSeq(text, ",") {
		n, err := strconv.Atoi(word)
		if err != nil || n < 2 || n > maxRanks {
			return nil, fmt.Errorf("want rank counts from 2 to %d, as in 2,4,8", maxRanks)
		}
		counts = append(counts, n)
	}
	return counts, nil
}

// checkElementSizes rejects sizes that the libraries might round differently.
func checkElementSizes(sizes []int) error {
	for _, n := range sizes {
		if n < 4 || n%4 != 0 {
			return cli.Usagef("size %d is not a whole number of float32 elements; use positive multiples of 4", n)
		}
	}
	return nil
}
