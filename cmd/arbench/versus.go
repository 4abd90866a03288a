package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/bench/chart"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/versus"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/gpuflag"
	"github.com/ringo-ccl/ringo/cmd/internal/selflaunch"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// versusOptions holds the flags of "arbench vs".
type versusOptions struct {
	transports      []string
	operations      []workload.Case // a size of 0 stands for all sizes
	sizes           []int
	ranks           []int
	suite           versus.Suite
	rounds          int
	preset          string
	named           bool // the peers were selected explicitly
	limit, duration time.Duration
	json, csv, plot string
	series          bench.Sizes // set by -b, -e and -f
}

// versusCommand returns the "vs" subcommand.
func versusCommand() *cobra.Command {
	v := &versusOptions{ranks: []int{2}, transports: []string{"shm"}, rounds: 9, limit: time.Minute,
		operations: []workload.Case{{Operation: "allreduce"}}, sizes: []int{64, 64 << 10, 4 << 20},
		series: bench.Sizes{First: 4, Factor: 4},
		suite: versus.Suite{Peers: versus.Peers(), Options: workload.Options{
			Type: "float32", Iterations: 5000, WarmUp: 5000, Budget: 20 * time.Millisecond, Mode: bench.Latency}}}
	peers := cli.Choice{Noun: "peer", Available: versus.Peers()}
	c, f := cli.Subcommand("vs", "compare Ringo with other libraries",
		`Benchmark Ringo and other libraries in interleaved rounds, and report times in
microseconds and ratios with confidence intervals.

PEERS is a comma-separated list of:
  `+peers.Help()+`
The default is all that are installed. "make peers" builds their benchmarks, and
"make peers MPI=PREFIX" adds any MPI installation. bench/peers/README.md
describes the operations and the method.

Every rank reports its host and GPU. A peer is compared only if it used the same
ones as Ringo. Naming nccl or cuda-openmpi implies --device cuda.

"--preset reference --hosts H1,...,H8" sums 256 MiB of float32 on 8 hosts with
one GPU each. It compares the median of 10 calls with those of NCCL, Open MPI,
CUDA-aware Open MPI and Baidu's ring. Other flags override the preset.`, nil)
	c.Use, c.ValidArgsFunction = "vs [PEERS] [flags]", peers.CompleteList
	c.Args = func(_ *cobra.Command, args []string) error {
		if len(args) == 0 {
			return nil
		}
		if err := cli.Into(&v.suite.Peers, peers.List)(strings.Join(args, ",")); err != nil {
			return cli.Usagef("%w", err)
		}
		v.named = len(v.suite.Peers) < len(versus.Peers())
		return nil
	}
	c.RunE = func(c *cobra.Command, _ []string) error {
		if config := os.Getenv(versus.RankVariable); config != "" {
			return runVersusRanks(config)
		}
		if err := v.applyPreset(c.Flags()); err != nil {
			return err
		}
		if err := v.complete(c.Flags().Changed); err != nil {
			return err
		}
		return v.run(c.OutOrStdout())
	}
	v.declare(f)
	return c
}

func (c *versusOptions) declare(f *cli.Flags) {
	j := &c.suite.Options
	transports := cli.Choice{Noun: "transport", Available: []string{"shm", "tcp", versus.Auto}}
	elements := cli.Choice{Noun: "type", Available: []string{"float32", "bfloat16"}, Aliases: types.Aliases}
	f.Add("", "np", "N,N,...", "2", "rank counts to benchmark", cli.Into(&c.ranks, parseRankCounts), cli.NoCompletion)
	f.Add("t", "transport", "LIST", "",
		"shm, tcp, or auto for each library's own choice (default shm, or auto with --hosts or GPUs)",
		cli.Into(&c.transports, transports.List), transports.CompleteList)
	c.declareCluster(f)
	f.Add("C", "collective", "LIST", "allreduce", "operations, as NAME or NAME:SIZE: all, "+versusOperations.Help(),
		cli.Into(&c.operations, parseCases), versusOperations.CompleteList)
	f.Add("d", "datatype", "TYPE", "float32", "float32 or bfloat16", cli.Into(&j.Type, elements.Find), elements.Complete)
	f.Add("", "sizes", "LIST", "64,64K,4M", "comma-separated sizes", cli.Into(&c.sizes, parseSizes), cli.NoCompletion)
	f.Add("b", "minbytes", "SIZE", "", "minimum size, instead of --sizes",
		cli.Into(&c.series.First, bench.ParseSize), cli.NoCompletion)
	f.Add("e", "maxbytes", "SIZE", "", "maximum size, instead of --sizes",
		cli.Into(&c.series.Last, bench.ParseSize), cli.NoCompletion)
	f.Add("f", "stepfactor", "K", "4", "multiplication factor between sizes",
		cli.Into(&c.series.Factor, cli.Int), cli.NoCompletion)
	f.Add("n", "iters", "N", "5000", "maximum timed iterations per size", cli.Into(&j.Iterations, cli.Int), cli.NoCompletion)
	f.Add("w", "warmup-iters", "N", "5000", "maximum warmup iterations per size", cli.Into(&j.WarmUp, cli.Int), cli.NoCompletion)
	f.Add("", "budget", "TIME", "20ms", "approximate time limit per size, applied equally to all libraries",
		cli.Into(&j.Budget, cli.Duration), cli.NoCompletion)
	f.Add("", "rounds", "N", "9", "number of rounds; verdicts need at least 6", cli.Into(&c.rounds, cli.Int), cli.NoCompletion)
	f.Add("", "duration", "TIME", "", "run fewer rounds if needed to finish in about TIME",
		cli.Into(&c.duration, cli.Duration), cli.NoCompletion)
	f.Add("", "quick", "", "", "skip the lower bound and peer configurations that rarely win",
		cli.Into(&c.suite.Quick, strconv.ParseBool), cli.NoCompletion)
	f.Add("", "mode", "MODE", "latency", "latency (barrier before each iteration) or throughput (no barrier)",
		cli.Into(&j.Mode, cli.OneOf[bench.Mode](modes)), modes.Complete)
	f.Add("", "memory", "LIST", "",
		"buffer allocation for Ringo: registered, unregistered, huge (default unregistered, and registered except for tcp)",
		cli.Into(&c.suite.Memory, memoryKinds.List), memoryKinds.CompleteList)
	f.Add("", "rewrite", "", "", "rewrite the input and read the result in each iteration",
		cli.Into(&j.Rewrite, strconv.ParseBool), cli.NoCompletion)
	f.Add("", "limit", "TIME", "1m", "timeout for each measurement", cli.Into(&c.limit, cli.Duration), cli.NoCompletion)
	f.Add("", "peers", "DIR", "",
		"directory of the programs built by bench/peers (default peers next to the arbench executable)",
		cli.Into(&c.suite.Bin, cli.String), cli.Dirs)
	f.Add("J", "output-file", "FILE", "", "write JSON to FILE", cli.Into(&c.json, cli.String), cli.Files)
	f.Add("", "csv", "FILE", "", "write the raw samples to FILE as CSV", cli.Into(&c.csv, cli.String), cli.Files)
	f.Add("", "plot", "FILE", "", "plot time against size (.svg or .png)", cli.Into(&c.plot, cli.String), cli.Images)
}

// validate returns an error for the first invalid option.
func (c *versusOptions) validate() error {
	o := c.suite.Options
	switch {
	case c.rounds < 1:
		return cli.Usagef("--rounds %d: want at least 1", c.rounds)
	case o.Iterations < 1 || o.WarmUp < 0 || o.Budget <= 0:
		return cli.Usagef("-n %d -w %d --budget %v: want -n of at least 1, non-negative -w and a positive budget",
			o.Iterations, o.WarmUp, o.Budget)
	case c.limit <= 0:
		return cli.Usagef("--limit %v: want a positive duration", c.limit)
	case c.plot != "":
		if _, err := chart.PlotFormat(c.plot); err != nil {
			return cli.Usagef("--plot: %w", err)
		}
	}
	return nil
}

// complete validates the flags and derives the remaining options.
func (c *versusOptions) complete(isSet func(name string) bool) error {
	if err := c.validate(); err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	c.suite.Arbench = self
	if c.suite.Bin == "" {
		c.suite.Bin = filepath.Join(filepath.Dir(self), "peers")
	}
	if c.suite.Bin, err = filepath.Abs(c.suite.Bin); err != nil {
		return err
	}
	if isSet("minbytes") || isSet("maxbytes") {
		fitSizes(&c.series, isSet)
		if err := c.series.Validate(); err != nil {
			return cli.Usagef("%w; see -b, -e and -f", err)
		}
		c.sizes = c.series.List()
	}
	if err := c.expandCases(); err != nil {
		return err
	}
	if err := c.completeCluster(isSet); err != nil {
		return err
	}
	return c.checkPeers()
}

// expandCases combines the operations with the sizes.
func (c *versusOptions) expandCases() error {
	var cases []workload.Case
	for _, k := range c.operations {
		if c.plot != "" && (!k.Sized() || k.Operation != c.operations[0].Operation) {
			return cli.Usagef("--plot: want a single operation that takes a size; see -C")
		}
		if !k.Sized() {
			cases = append(cases, k)
			continue
		}
		sizes := c.sizes
		if k.Bytes != 0 {
			sizes = []int{k.Bytes}
		}
		if err := checkElementSizes(sizes); err != nil {
			return err
		}
		for _, k.Bytes = range sizes {
			cases = append(cases, k)
		}
	}
	order := workload.Operations()
	slices.SortFunc(cases, func(a, b workload.Case) int {
		return cmp.Or(slices.Index(order, a.Operation)-slices.Index(order, b.Operation), a.Bytes-b.Bytes)
	})
	c.suite.Cases = slices.Compact(cases)
	return nil
}

func (c *versusOptions) jobs() (jobs []versus.Job) {
	for _, name := range c.transports {
		for _, ranks := range c.ranks {
			jobs = append(jobs, versus.Job{Transport: name, Ranks: ranks})
		}
	}
	return jobs
}

// checkPeers rejects an explicitly named peer that has no configuration for the job.
func (c *versusOptions) checkPeers() error {
	unsupported := func(peer string) bool {
		return !slices.ContainsFunc(c.jobs(), func(j versus.Job) bool { return c.suite.Supports(peer, j) })
	}
	if !c.named { // with all peers selected, unsupported ones are skipped
		c.suite.Peers = slices.DeleteFunc(c.suite.Peers, unsupported)
	}
	for _, peer := range c.suite.Peers {
		if unsupported(peer) {
			return cli.Usagef("%s has no benchmark for -t %s -d %s with this device, these operations and sizes; "+
				"change the options or omit this peer", peer, strings.Join(c.transports, ","), c.suite.Options.Type)
		}
	}
	return nil
}

// run checks the output paths and runs the comparison. If interrupted, it reports partial results.
func (c *versusOptions) run(out io.Writer) error {
	ctx, stop := cli.SignalContext()
	defer stop()
	var r *versus.Results
	var files cli.OutputFiles
	defer files.Close()
	files.Add(c.json, func(w io.Writer) error { return r.WriteJSON(w) })
	files.Add(c.csv, func(w io.Writer) error { return r.WriteCSV(w) })
	format, _ := chart.PlotFormat(c.plot) // checked by validate
	files.Add(c.plot, func(w io.Writer) error { return r.Plot(w, format) })
	err := files.Err()
	if err != nil {
		return err
	}
	config := versus.Config{Rounds: c.rounds, Limit: c.limit, Duration: c.duration, Options: c.suite.Options, Cases: c.suite.Cases,
		GPU: c.suite.GPU, Log: func(line string) { fmt.Fprintln(os.Stderr, line) }}
	if config.Missing, err = c.suite.Discover(ctx); err != nil {
		return err
	}
	if c.named && (c.suite.GPU || c.preset != "") {
		config.Required = c.suite.Peers
		if len(config.Missing) > 0 {
			return cli.Usagef("not installed in %s: %s; run make peers MPI=PREFIX with a CUDA-aware Open MPI",
				c.suite.Bin, strings.Join(config.Missing, ", "))
		}
	}
	for _, j := range c.jobs() {
		config.Commands = append(config.Commands, c.suite.Commands(j))
	}
	r, err = versus.Run(ctx, config)
	return errors.Join(cmp.Or(err, r.Err()), r.WriteMarkdown(out), files.Finish())
}

// runVersusRanks runs Ringo's side of a comparison: either one rank, or the parent of local ranks.
// encoded is the value of versus.RankVariable, which those ranks inherit.
func runVersusRanks(encoded string) error {
	var c versus.RankConfig
	if err := json.Unmarshal([]byte(encoded), &c); err != nil {
		return fmt.Errorf("%s: %w", versus.RankVariable, err)
	}
	ctx := context.Background()

	if c.LocalRanks > 0 && !selflaunch.IsChild() {
		job := selflaunch.Job{Program: "arbench", Args: []string{"vs"}, Ranks: c.LocalRanks}
		return cli.Status(job.Run(ctx))
	}

	launcher, err := selflaunch.Detect()
	if err != nil {
		return err
	}
	status := launcher.RunRank("arbench", func() error { return runVersusRank(ctx, c) })
	return cli.Status(status)
}

// runVersusRank runs one of Ringo's ranks. Apart from forcing TCP, it uses the default settings.
func runVersusRank(ctx context.Context, c versus.RankConfig) (err error) {
	var config allreduce.Config
	if c.Transport == "tcp" {
		config.Drivers = []transport.Driver{tcp.New(tcp.Config{Listen: "127.0.0.1"})}
	}
	var device reduce.Device
	memory := workload.HostMemory
	if c.GPU {
		selection := gpuflag.Selection{Enabled: true, Index: gpuflag.ByLocalRank}
		gpu, err := selection.Open(0) // the launcher provides the local rank
		if err != nil {
			return err
		}
		defer gpu.Close()
		config.Device, device, memory = gpu, gpu, gpu.PCI()
	}
	g, err := allreduce.Join(ctx, config)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.Close()) }()
	info, version := g.Info(), "Ringo "+allreduce.Version
	if c.Transport == versus.Auto {
		version += " over " + info.Transport
	} else if info.Transport != c.Transport {
		return fmt.Errorf("transport is %s, want %s: %s", info.Transport, c.Transport, info.Reason)
	}
	control, err := workload.Dial(ctx, g.Rank(), memory, version)
	if err != nil {
		return err
	}
	defer control.Close()
	return workload.Serve(ctx, g, c.Options, c.Memory, device, control)
}

var versusOperations = cli.Choice{Noun: "operation", Available: workload.Operations()}

// parseCases parses a comma-separated list of NAME or NAME:SIZE.
func parseCases(text string) (cases []workload.Case, err error) {
	for word := range strings.SplitSeq(text, ",") {
		name, size, hasSize := strings.Cut(word, ":")
		names, err := versusOperations.List(name)
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			k := workload.Case{Operation: name}
			if hasSize && k.Sized() {
				if k.Bytes, err = bench.ParseSize(size); err != nil || k.Bytes == 0 {
					return nil, fmt.Errorf("%s: want a positive size, as in %s:64K", word, name)
				}
			}
			cases = append(cases, k)
		}
	}
	return cases, nil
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
