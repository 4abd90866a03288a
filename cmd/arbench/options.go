package main

import (
	"slices"
	"strconv"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/gpuflag"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// options holds the flags of the root command.
type options struct {
	// Benchmark options.
	ranks       int
	ranksSet    bool // -np was given
	bench       bench.Config
	listedSizes []int // value of --sizes
	cycles      int   // number of benchmark cycles; 0 runs until interrupted

	precision workload.Precision // complete applies it to bench.Ops

	// Communication options.
	algorithm         string
	transport         string
	subChunk          int
	depth             int
	hasAlgorithm      bool // -a names one, if only auto
	conns             int
	reductionOrder    allreduce.ReductionOrder
	gpuPath           allreduce.GPUPath
	profile           string
	stages            bool
	tcp               tcp.Config
	rdma              []string
	registerThreshold int
	gpu               gpuflag.Selection
	gpuPCI            string        // the PCI address of the rank's GPU
	timeout           time.Duration // 0 leaves the choice to the environment
	joinTimeout       time.Duration // likewise

	// Output options. An empty path selects no file.
	json     string
	csv      string
	plot     string
	timeline string
	minBusBW float64 // in GB/s; 0 for no minimum

	compat compatOptions
}

// defaults returns the default options.
func defaults() *options {
	return &options{
		ranks:  4,
		cycles: 1,
		compat: compatOptions{gpus: 1, threads: 1},
		bench: bench.Config{
			Operations: []bench.Operation{bench.AllReduce},
			Types:      []reduce.Type{reduce.Float32},
			Ops:        []reduce.Op{reduce.Sum},
			Sizes:      bench.Sizes{First: 1 << 10, Last: 64 << 20, Factor: 4},
			Iterations: 20,
			WarmUp:     5,
			Check:      true,
			Mode:       bench.Throughput,
			Memory:     bench.Registered,
			Seed:       1,
		},
		algorithm:   "auto",
		transport:   "auto",
		timeout:     5 * time.Minute,
		joinTimeout: 2 * time.Minute,
	}
}

// defaultRepeats is the default of --repeats with -J.
const defaultRepeats = 9

// Flag group titles.
const (
	benchmarkGroup     = "Benchmark options"
	communicationGroup = "Communication options"
	outputGroup        = "Output options"
	compatGroup        = "Compatibility options (nccl-tests)"
)

// declare registers the flags that set o.
func (o *options) declare(f *cli.Flags) {
	o.declareMeasurement(f)
	o.declareCommunication(f)
	o.declareOutput(f)
	o.declareCompat(f)
}

func (o *options) declareOutput(f *cli.Flags) {
	f.Group = outputGroup
	f.AddOutput("J", "output-file", "write JSON to FILE; - writes it to stdout and the table to stderr",
		&o.json, cli.Files)
	f.Add("", "repeats", "N", "",
		"number of extra short passes that collect samples for arbench compare (default 9 with -J, otherwise 0)",
		cli.Into(&o.bench.Repeats, cli.Int), cli.NoCompletion)
	f.Add("", "percentiles", "LIST", "",
		"print percentiles of the in-place time, as in p50,p99.9,max; all selects p50,p95,p99,max",
		cli.Into(&o.bench.Percentiles, bench.ParsePercentiles), percentiles.CompleteList)

	f.AddOutput("", "csv", "write CSV to FILE; - writes it to stdout and the table to stderr",
		&o.csv, cli.Files)
	f.AddOutput("", "plot", "plot bus bandwidth against size (.svg or .png)", &o.plot, cli.Images)
	f.AddOutput("", "timeline",
		"write the sub-chunk timeline of one operation as an image (.svg, .png) or a trace for arbench view (.json)",
		&o.timeline, cli.Images)
	f.Add("", "min-busbw", "X", "", "exit with status 1 if bus bandwidth at the largest size is below X GB/s",
		cli.Into(&o.minBusBW, cli.Float), cli.NoCompletion)
}

func (o *options) declareMeasurement(f *cli.Flags) {
	f.Group = benchmarkGroup
	b := &o.bench

	f.Add("", "np", "N", "4", "number of local ranks; ignored under a launcher", cli.Into(&o.ranks, cli.Int), cli.NoCompletion)
	f.Add("C", "collective", "LIST", "allreduce", operationsHelp(),
		orNumber(cli.Into(&b.Operations, parseOperations), o.setCPUTime),
		collectives.CompleteList)
	declareRoot(f, &b.Root)

	f.Add("b", "minbytes", "SIZE", "1K", "minimum size in bytes; K, M and G are binary",
		cli.Into(&b.Sizes.First, bench.ParseSize), cli.NoCompletion)
	f.Add("e", "maxbytes", "SIZE", "64M", "maximum size in bytes", cli.Into(&b.Sizes.Last, bench.ParseSize), cli.NoCompletion)
	f.Add("f", "stepfactor", "K", "4", "multiplication factor between sizes",
		cli.Into(&b.Sizes.Factor, cli.Int), cli.NoCompletion)
	f.Add("i", "stepbytes", "SIZE", "", "fixed increment between sizes, instead of -f",
		cli.Into(&b.Sizes.Step, bench.ParseSize), cli.NoCompletion)
	f.Add("", "sizes", "LIST", "", "comma-separated sizes, instead of -b, -e, -f and -i",
		cli.Into(&o.listedSizes, parseSizes), cli.NoCompletion)

	f.Add("d", "datatype", "LIST", "float32", "datatypes: "+types.Help()+", or all",
		cli.Into(&b.Types, cli.ListOf(types, cli.ElementType)), types.CompleteList)
	f.Add("o", "op", "LIST", "sum", "reduction operators: "+operators.Help()+"; all selects every operator",
		cli.Into(&b.Ops, cli.ListOf(operators, cli.Operator)), operators.CompleteList)
	declarePrecision(f, &o.precision)

	f.Add("n", "iters", "N", "20", "number of timed iterations; scaled down above 64M unless -n or -w is given",
		cli.Into(&b.Iterations, cli.Int), cli.NoCompletion)
	f.Add("w", "warmup-iters", "N", "5", "number of warmup iterations (not timed)",
		cli.Into(&b.WarmUp, cli.Int), cli.NoCompletion)
	f.Add("N", "run-cycles", "N", "1", "number of times to run the benchmark; 0 runs until Ctrl-C",
		cli.Into(&o.cycles, cli.Int), cli.NoCompletion)
	f.Add("", "budget", "TIME", "", "approximate time limit per measurement; reduces -n and -w to fit",
		cli.Into(&b.Budget, cli.Duration), cli.NoCompletion)

	f.Add("c", "check", "0|1", "1", "validate every element of the result", o.setCheck, bits.Complete)
	f.Add("", "mode", "MODE", "throughput",
		"throughput (back-to-back iterations, like nccl-tests) or latency (barrier before each, like OSU)",
		cli.Into(&b.Mode, cli.OneOf[bench.Mode](modes)), modes.Complete)
	f.Add("", "stream", "", "",
		"enqueue the calls on a CUDA stream, and wait once after all iterations, or after each in latency mode "+
			"(default with --device cuda and -g, -t N or -G)",
		cli.Into(&b.Stream, strconv.ParseBool), cli.NoCompletion)
	f.Add("G", "cudagraph", "N", "0", "capture the iterations in a CUDA graph, and time N launches of it",
		cli.Into(&b.GraphLaunches, cli.Int), cli.NoCompletion)
	f.Add("", "memory", "KIND", "registered",
		"buffer allocation: registered, unregistered, or huge (unregistered huge pages, host only)",
		cli.Into(&b.Memory, cli.OneOf[bench.MemoryKind](memoryKinds)), memoryKinds.Complete)
	f.Add("", "rewrite", "", "",
		"rewrite the input before each iteration (untimed) and read the result after it (timed)",
		cli.Into(&b.Rewrite, strconv.ParseBool), cli.NoCompletion)
	f.Add("", "seed", "N", "1", "random seed for the input data", cli.Into(&b.Seed, cli.Seed), cli.NoCompletion)
	f.Add("", "stages", "", "", "print the time per pipeline stage: register, copy, send, receive, reduce",
		cli.Into(&o.stages, strconv.ParseBool), cli.NoCompletion)
}

func (o *options) declareCommunication(f *cli.Flags) {
	f.Group = communicationGroup

	f.Add("t", "transport", "NAME", "auto", "transport: auto, inproc, shm, tcp, verbs",
		orNumber(cli.Into(&o.transport, transports.Find), o.setThreads), transports.Complete)
	f.Add("a", "algorithm", "NAME", "auto", "algorithm: "+algorithms.Help(),
		orNumber(o.setAlgorithm, o.setAverage), algorithms.Complete)

	f.Add("", "device", "DEVICE", "cpu", "buffer location: cpu, cuda or cuda:N",
		cli.Into(&o.gpu, gpuflag.Parse), gpuflag.Kinds.Complete)
	f.Add("", "gpu-path", "NAME", "",
		"data path for GPU buffers: direct (GPUDirect RDMA), staged (copy through the host, reduce on the GPU) "+
			"or hosted (reduce on the host) "+
			"(default direct if available; otherwise staged if the job reduces 8M or combines shared memory with the network; "+
			"otherwise hosted)",
		cli.Into(&o.gpuPath, parseGPUPath), gpuPaths.Complete)

	f.Add("", "rdma", "LIST", "",
		"RDMA devices to divide among a host's ranks, as in mlx5_0,mlx5_1:2 (default the compute fabric)",
		cli.Into(&o.rdma, cli.Strings), completeRDMA)
	f.Add("", "register-threshold", "SIZE", "512K",
		"minimum size at which RDMA registers an unregistered buffer instead of copying it, or never",
		cli.Into(&o.registerThreshold, parseRegisterThreshold), cli.NoCompletion)

	f.Add("", "reduction-order", "ORDER", "algorithm", "algorithm, or rank to match a serial loop",
		cli.Into(&o.reductionOrder, parseReductionOrder), orders.Complete)
	f.Add("", "profile", "FILE", "", "cost model for algorithm selection, from arbench tune",
		cli.Into(&o.profile, checkProfile), cli.Files)
	f.Add("", "subchunk", "SIZE", "", "maximum size of a pipelined message (default 256K, or 4M with GPUs)",
		cli.Into(&o.subChunk, bench.ParseSize), cli.NoCompletion)
	f.Add("", "depth", "N", "", "number of sub-chunks in flight (default 4, or 2 if CPUs are oversubscribed)",
		cli.Into(&o.depth, cli.Int), cli.NoCompletion)
	f.Add("", "conns", "N", "", "fixed number of connections per peer (default RINGO_CONNS, or as needed)",
		cli.Into(&o.conns, cli.Int), cli.NoCompletion)

	f.Add("", "listen", "ADDR", "", "IP address to listen on (default all)",
		cli.Into(&o.tcp.Listen, cli.String), cli.NoCompletion)
	f.Add("", "advertise", "ADDR", "", "host or host:port advertised to other ranks (default listen address)",
		cli.Into(&o.tcp.Advertise, cli.String), cli.NoCompletion)
	f.Add("", "port-range", "A-B", "", "ports to listen on (default any)",
		cli.Into(&o.tcp.Ports, tcp.ParsePortRange), cli.NoCompletion)

	f.Add("", "join-timeout", "TIME", "2m", "timeout for all ranks to join",
		cli.Into(&o.joinTimeout, cli.Duration), cli.NoCompletion)
	f.Add("T", "timeout", "TIME", "5m", "timeout for each collective", cli.Into(&o.timeout, cli.Duration), cli.NoCompletion)
}

// complete validates the flags and derives the remaining options.
func (o *options) complete(isSet func(name string) bool) error {
	if err := o.completeCompat(isSet); err != nil {
		return err
	}
	if err := o.completeSizes(isSet); err != nil {
		return err
	}

	o.ranksSet = isSet("np")
	o.bench.Exact = isSet("iters") || isSet("warmup-iters") // explicit counts are not scaled down
	if o.stages || o.timeline != "" {
		o.bench.Stages = new(observe.StatsCollector)
	}
	if !isSet("stream") {
		o.bench.Stream = o.prefersStream(isSet)
	}
	if o.json != "" && !isSet("repeats") {
		o.bench.Repeats = defaultRepeats
	}

	var err error
	o.bench.Ops, err = withPrecision(o.precision, o.bench.Ops, o.bench.Types)
	if err != nil {
		return cli.Usagef("%w", err)
	}
	if err := o.validate(); err != nil {
		return cli.Usagef("%w", err)
	}

	// A variable overrides the default of a flag: allreduce.Join reads it if the timeout is 0. This
	// must follow validate, which rejects 0.
	if !isSet("timeout") && env.Get("RINGO_OP_TIMEOUT") != "" {
		o.timeout = 0
	}
	if !isSet("join-timeout") && env.Get("RINGO_JOIN_TIMEOUT") != "" {
		o.joinTimeout = 0
	}
	return nil
}

// prefersStream returns the default of --stream. A command line of nccl-tests expects calls on a stream, unless it
// also asks for the stages of blocking calls, or for a path that only they take.
func (o *options) prefersStream(isSet func(name string) bool) bool {
	likeNCCLTests := o.compat.setsRanks(isSet) && o.bench.Stages == nil && o.gpuPath != allreduce.HostStaging
	return o.gpu.Enabled && (likeNCCLTests || o.bench.GraphLaunches > 0)
}

// completeSizes derives the sizes to measure, either from --sizes or from -b, -e, -f and -i.
func (o *options) completeSizes(isSet func(name string) bool) error {
	sizes := &o.bench.Sizes
	// nccl-tests allows -f 1 together with -i.
	if isSet("stepfactor") && isSet("stepbytes") && sizes.Factor > 1 {
		return cli.Usagef("-f and -i are mutually exclusive")
	}

	if isSet("sizes") {
		rangeFlags := []string{"minbytes", "maxbytes", "stepfactor", "stepbytes"}
		if slices.ContainsFunc(rangeFlags, isSet) {
			return cli.Usagef("--sizes cannot be combined with -b, -e, -f or -i")
		}
		*sizes = bench.ListSizes(o.listedSizes)
	}
	fitSizes(sizes, isSet)
	return nil
}

// fitSizes adjusts the default bound if only one of -b and -e is set and the range would be empty.
func fitSizes(s *bench.Sizes, isSet func(name string) bool) {
	if isSet("minbytes") && !isSet("maxbytes") {
		s.Last = max(s.First, s.Last)
	}
	if isSet("maxbytes") && !isSet("minbytes") {
		s.First = min(s.First, s.Last)
	}
}

// declareRoot registers -r, which sets *root.
func declareRoot(f *cli.Flags, root *int) {
	f.Add("r", "root", "N", "", "root rank of rooted collectives (default 0)", cli.Into(root, cli.Int), cli.NoCompletion)
}
