package main

import (
	"os"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/internal/tuner"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// options are the command line.
type options struct {
	ranks    int
	ranksSet bool
	bench    bench.Config
	listed   []int // the sizes, if they are listed
	cycles   int   // how often to measure all of it; 0: until a signal
	// how to communicate
	algorithm, transport   string
	subChunk, depth, conns int
	reproducible           allreduce.Switch
	gpuPath                allreduce.GPUPath
	profile                *tuner.Profile
	tcp                    tcp.Config
	rdma                   []string
	registerThreshold      int
	gpu                    bool // buffers lie on one
	gpuNumber              int
	gpuPCI                 string // the PCI address of the rank's GPU
	timeout, joinTimeout   time.Duration
	// what to do with the results
	json, csv, plot, timeline string
	minBusBW                  float64
	compat                    compatOptions
}

// defaults are the options of an empty command line.
func defaults() *options {
	return &options{
		ranks: 4, cycles: 1,
		compat: compatOptions{gpus: 1, threads: 1},
		bench: bench.Config{
			Collectives: []bench.Collective{bench.Collective(schedule.AllReduce)},
			Types:       []reduce.Type{reduce.Float32},
			Ops:         []reduce.Op{reduce.Sum},
			Sizes:       bench.Sizes{First: 1 << 10, Last: 64 << 20, Factor: 4},
			Iterations:  20, WarmUp: 5, Check: true, Mode: bench.Throughput, Memory: bench.Registered, Seed: 1,
		},
		algorithm: "auto", transport: "auto",
		timeout: 5 * time.Minute, joinTimeout: 2 * time.Minute,
	}
}

// The titles of the groups of flags.
const (
	benchmarkGroup     = "What to measure"
	communicationGroup = "How to communicate"
	outputGroup        = "What to do with the results"
	compatGroup        = "Flags of nccl-tests and osu-micro-benchmarks"
)

// declare adds the flags that fill o.
func (o *options) declare(f *cli.Flags) {
	o.declareMeasurement(f)
	o.declareCommunication(f)
	f.Group = outputGroup
	f.Add("J", "output-file", "FILE", "", "write JSON; - is standard output, the table then goes to standard error", cli.Into(&o.json, cli.String), cli.Files)
	f.Add("", "repeats", "N", "", "how often to measure all rows again, briefly, for arbench compare to judge by (9 with -J)", cli.Into(&o.bench.Repeats, cli.Int), cli.NoCompletion)
	f.Add("", "percentiles", "LIST", "", "show percentiles of in-place iterations, as in p50,p99.9,max; all is p50,p95,p99,max", cli.Into(&o.bench.Percentiles, bench.ParsePercentiles), percentiles.CompleteList)
	f.Add("", "csv", "FILE", "", "write CSV; - as above", cli.Into(&o.csv, cli.String), cli.Files)
	f.Add("", "plot", "FILE", "", "draw bus bandwidth over size, as .svg or .png", cli.Into(&o.plot, cli.String), cli.Images)
	f.Add("", "timeline", "FILE", "", "draw where each sub-chunk of one operation was, and when, as .svg or .png; or write it as .json, for ui.perfetto.dev", cli.Into(&o.timeline, cli.String), cli.Images)
	f.Add("", "min-busbw", "X", "", "exit with status 1 below X GB/s at the largest size", cli.Into(&o.minBusBW, cli.Float), cli.NoCompletion)
	o.declareCompat(f)
}

func (o *options) declareMeasurement(f *cli.Flags) {
	f.Group = benchmarkGroup
	b := &o.bench
	f.Add("", "np", "N", "4", "ranks to start here, without a launcher", cli.Into(&o.ranks, cli.Int), cli.NoCompletion)
	f.Add("C", "collective", "LIST", "allreduce", "collectives: "+collectives.Help()+", or all", o.orNumber(cli.Into(&b.Collectives, cli.ListOf(collectives, bench.ParseCollective)), "-C", o.setCPUTime), collectives.CompleteList)
	f.Add("r", "root", "N", "", "rank at which collectives with a root begin or end (0)", cli.Into(&b.Root, cli.Int), cli.NoCompletion)
	f.Add("b", "minbytes", "SIZE", "1K", "first size in bytes; K, M and G are binary", cli.Into(&b.Sizes.First, bench.ParseSize), cli.NoCompletion)
	f.Add("e", "maxbytes", "SIZE", "64M", "last size", cli.Into(&b.Sizes.Last, bench.ParseSize), cli.NoCompletion)
	f.Add("f", "stepfactor", "K", "4", "factor between sizes", cli.Into(&b.Sizes.Factor, cli.Int), cli.NoCompletion)
	f.Add("i", "stepbytes", "SIZE", "", "step between sizes, in place of a factor", cli.Into(&b.Sizes.Step, bench.ParseSize), cli.NoCompletion)
	f.Add("", "sizes", "LIST", "", "these sizes, in place of -b, -e, -f and -i", cli.Into(&o.listed, parseSizes), cli.NoCompletion)
	f.Add("d", "datatype", "LIST", "float32", "element types: "+types.Help()+", or all", cli.Into(&b.Types, cli.ListOf(types, reduce.ParseType)), types.CompleteList)
	f.Add("o", "op", "LIST", "sum", "operators: "+operators.Help()+", or all", cli.Into(&b.Ops, cli.ListOf(operators, reduce.ParseOp)), operators.CompleteList)
	f.Add("n", "iters", "N", "20", "timed iterations; fewer above 64M", cli.Into(&b.Iterations, cli.Int), cli.NoCompletion)
	f.Add("w", "warmup-iters", "N", "5", "warm-up iterations", cli.Into(&b.WarmUp, cli.Int), cli.NoCompletion)
	f.Add("N", "run-cycles", "N", "1", "how often to measure all of it; 0 goes on until Ctrl-C", cli.Into(&o.cycles, cli.Int), cli.NoCompletion)
	f.Add("", "budget", "D", "", "about how long a row and placement may take: fewer iterations than -n and -w where they do not fit", cli.Into(&b.Budget, cli.Duration), cli.NoCompletion)
	f.Add("c", "check", "0|1", "1", "check every element of the result", o.setCheck, bits.Complete)
	f.Add("", "mode", "MODE", "throughput", "throughput: no barrier between iterations, as nccl-tests; latency: a barrier before each, as OSU", cli.Into(&b.Mode, cli.OneOf[bench.Mode](modes)), modes.Complete)
	f.Add("", "memory", "KIND", "registered", "buffers: registered, from the group; ordinary; huge, which is ordinary in huge pages and not for GPUs", cli.Into(&b.Memory, cli.OneOf[bench.MemoryKind](memoryKinds)), memoryKinds.Complete)
	f.Add("", "rewrite", "", "", "owners write their input before and read their result in each timed iteration", cli.Into(&b.Rewrite, cli.True), cli.NoCompletion)
	f.Add("", "seed", "N", "1", "input data", cli.Into(&b.Seed, cli.Seed), cli.NoCompletion)
	f.Add("", "stages", "", "", "print what each stage of the pipeline took: registering, copying, sending, receiving, reducing", cli.Into(&b.Stages, cli.True), cli.NoCompletion)
}

func (o *options) declareCommunication(f *cli.Flags) {
	f.Group = communicationGroup
	f.Add("t", "transport", "NAME", "auto", "how ranks reach each other: auto inproc shm tcp verbs", o.orNumber(cli.Into(&o.transport, transports.Find), "-t", o.setThreads), transports.Complete)
	f.Add("a", "algorithm", "NAME", "auto", "one of "+algorithms.Help(), o.orNumber(cli.Into(&o.algorithm, algorithms.Find), "-a", o.setAverage), algorithms.Complete)
	f.Add("", "device", "D", "cpu", "where buffers lie: cpu, or cuda or cuda:N for a GPU's memory, in programs built with -tags cuda", deviceInto(&o.gpu, &o.gpuNumber), devices.Complete)
	f.Add("", "route", "NAME", "", "the way of messages from and to GPUs: direct, where RDMA devices reach their memory; staged, copied through the host and added on the GPU; hosted, added on the host (direct, else hosted)", cli.Into(&o.gpuPath, parseGPUPath), gpuPaths.Complete)
	f.Add("", "rdma", "LIST", "", "RDMA devices, as in mlx5_0,mlx5_1:2; lanes go over them in turn (the first that can be used)", cli.Into(&o.rdma, cli.Strings), completeRDMA)
	f.Add("", "register-from", "SIZE", "512K", "over RDMA, pieces of ordinary memory are registered from this size on, and copied below; or never", cli.Into(&o.registerThreshold, parseRegisterThreshold), cli.NoCompletion)
	f.Add("", "reproducible", "on|off", "on", "sum every element in rank order", cli.Into(&o.reproducible, onOff), switches.Complete)
	f.Add("", "profile", "FILE", "", "cost model to choose algorithms by, as arbench tune writes it", cli.Into(&o.profile, loadProfile), cli.Files)
	f.Add("", "subchunk", "SIZE", "256K", "most bytes that the pipeline moves at a time", cli.Into(&o.subChunk, bench.ParseSize), cli.NoCompletion)
	f.Add("", "depth", "N", "", "sub-chunks in flight (4, or 2 where ranks share processors)", cli.Into(&o.depth, cli.Int), cli.NoCompletion)
	f.Add("", "conns", "N", "1", "connections per neighbour", cli.Into(&o.conns, cli.Int), cli.NoCompletion)
	f.Add("", "listen", "ADDR", "", "IP address to listen on (all)", cli.Into(&o.tcp.Listen, cli.String), cli.NoCompletion)
	f.Add("", "advertise", "ADDR", "", "what other ranks dial: host or host:port (the address listened on)", cli.Into(&o.tcp.Advertise, cli.String), cli.NoCompletion)
	f.Add("", "port-range", "A-B", "", "ports to listen on (any)", cli.Into(&o.tcp.Ports, tcp.ParsePortRange), cli.NoCompletion)
	f.Add("", "join-timeout", "D", "2m", "how long to wait for all ranks", cli.Into(&o.joinTimeout, cli.Duration), cli.NoCompletion)
	f.Add("T", "timeout", "D", "5m", "how long one collective may take", cli.Into(&o.timeout, cli.Duration), cli.NoCompletion)
}

// complete fills in what follows from the flags that were given, and refuses what makes
// no sense.
func (o *options) complete(isSet func(name string) bool) error {
	b := &o.bench
	if err := o.completeCompat(isSet); err != nil {
		return err
	}
	if isSet("stepfactor") && isSet("stepbytes") && b.Sizes.Factor > 1 { // nccl-tests has -f 1 beside -i
		return cli.Usagef("-f and -i exclude each other; give the factor or the step between sizes, not both")
	}
	if isSet("sizes") {
		if isSet("minbytes") || isSet("maxbytes") || isSet("stepfactor") || isSet("stepbytes") {
			return cli.Usagef("--sizes excludes -b, -e, -f and -i; give the list or the series, not both")
		}
		b.Sizes = bench.ListSizes(o.listed)
	}
	o.ranksSet = isSet("np")
	b.Exact = isSet("iters") || isSet("warmup-iters") // what was asked for, at every size
	b.Stages = b.Stages || o.timeline != ""
	if o.json != "" && !isSet("repeats") {
		b.Repeats = 9
	}
	fitSizes(&b.Sizes, isSet)
	if err := o.validate(); err != nil {
		return cli.Usagef("%w", err)
	}
	for _, v := range []struct {
		flag, variable string
		to             *time.Duration
	}{{"timeout", "RINGO_OP_TIMEOUT", &o.timeout}, {"join-timeout", "RINGO_JOIN_TIMEOUT", &o.joinTimeout}} {
		if !isSet(v.flag) && os.Getenv(v.variable) != "" {
			*v.to = 0 // allreduce.Join reads the variable
		}
	}
	return nil
}

// fitSizes moves the default of one end of the sizes where the other end, which
// was given, lies beyond it.
func fitSizes(s *bench.Sizes, isSet func(name string) bool) {
	if isSet("minbytes") && !isSet("maxbytes") {
		s.Last = max(s.First, s.Last)
	}
	if isSet("maxbytes") && !isSet("minbytes") {
		s.First = min(s.First, s.Last)
	}
}
