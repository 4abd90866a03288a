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
	route                  allreduce.GPUPath
	profile                *tuner.Profile
	tcp                    tcp.Config
	rdma                   []string
	registerFrom           int
	gpu                    bool // buffers lie on one
	gpuNumber              int
	near                   string // the PCI address of the rank's GPU
	timeout, joinTimeout   time.Duration
	// what to do with the results
	json, csv, plot, timeline string
	minBusBW                  float64
	others                    others
}

// defaults are the options of an empty command line.
func defaults() *options {
	return &options{
		ranks: 4, cycles: 1,
		others: others{gpus: 1, threads: 1},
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
	whatToMeasure = "What to measure"
	howToMeasure  = "How to communicate"
	whatToDo      = "What to do with the results"
	asOthers      = "Flags of nccl-tests and osu-micro-benchmarks"
)

// declare adds the flags that fill o.
func (o *options) declare(f *cli.Flags) {
	o.declareMeasurement(f)
	o.declareCommunication(f)
	f.Group = whatToDo
	f.Add("J", "output-file", "FILE", "", "write JSON; - is standard output, the table then goes to standard error", cli.Into(&o.json, cli.Text), cli.Files)
	f.Add("", "repeats", "N", "", "how often to measure all rows again, briefly, for arbench compare to judge by (9 with -J)", cli.Into(&o.bench.Repeats, cli.WholeNumber), cli.Nothing)
	f.Add("", "percentiles", "LIST", "", "show percentiles of in-place iterations, as in p50,p99.9,max; all is p50,p95,p99,max", cli.Into(&o.bench.Percentiles, bench.ParsePercentiles), percentiles.CompleteList)
	f.Add("", "csv", "FILE", "", "write CSV; - as above", cli.Into(&o.csv, cli.Text), cli.Files)
	f.Add("", "plot", "FILE", "", "draw bus bandwidth over size, as .svg or .png", cli.Into(&o.plot, cli.Text), cli.Pictures)
	f.Add("", "timeline", "FILE", "", "draw where each sub-chunk of one operation was, and when, as .svg or .png; or write it as .json, for ui.perfetto.dev", cli.Into(&o.timeline, cli.Text), cli.Pictures)
	f.Add("", "min-busbw", "X", "", "exit with status 1 below X GB/s at the largest size", cli.Into(&o.minBusBW, cli.Number), cli.Nothing)
	o.declareOthers(f)
}

func (o *options) declareMeasurement(f *cli.Flags) {
	f.Group = whatToMeasure
	b := &o.bench
	f.Add("", "np", "N", "4", "ranks to start here, without a launcher", cli.Into(&o.ranks, cli.WholeNumber), cli.Nothing)
	f.Add("C", "collective", "LIST", "allreduce", "collectives: "+collectives.Help()+", or all", o.orNumber(cli.Into(&b.Collectives, cli.Several(collectives, bench.ParseCollective)), "-C", o.setCPUTime), collectives.CompleteList)
	f.Add("r", "root", "N", "", "rank at which collectives with a root begin or end (0)", cli.Into(&b.Root, cli.WholeNumber), cli.Nothing)
	f.Add("b", "minbytes", "SIZE", "1K", "first size in bytes; K, M and G are binary", cli.Into(&b.Sizes.First, bench.ParseSize), cli.Nothing)
	f.Add("e", "maxbytes", "SIZE", "64M", "last size", cli.Into(&b.Sizes.Last, bench.ParseSize), cli.Nothing)
	f.Add("f", "stepfactor", "K", "4", "factor between sizes", cli.Into(&b.Sizes.Factor, cli.WholeNumber), cli.Nothing)
	f.Add("i", "stepbytes", "SIZE", "", "step between sizes, in place of a factor", cli.Into(&b.Sizes.Step, bench.ParseSize), cli.Nothing)
	f.Add("", "sizes", "LIST", "", "these sizes, in place of -b, -e, -f and -i", cli.Into(&o.listed, sizeList), cli.Nothing)
	f.Add("d", "datatype", "LIST", "float32", "element types: "+types.Help()+", or all", cli.Into(&b.Types, cli.Several(types, reduce.ParseType)), types.CompleteList)
	f.Add("o", "op", "LIST", "sum", "operators: "+operators.Help()+", or all", cli.Into(&b.Ops, cli.Several(operators, reduce.ParseOp)), operators.CompleteList)
	f.Add("n", "iters", "N", "20", "timed iterations; fewer above 64M", cli.Into(&b.Iterations, cli.WholeNumber), cli.Nothing)
	f.Add("w", "warmup-iters", "N", "5", "warm-up iterations", cli.Into(&b.WarmUp, cli.WholeNumber), cli.Nothing)
	f.Add("N", "run-cycles", "N", "1", "how often to measure all of it; 0 goes on until Ctrl-C", cli.Into(&o.cycles, cli.WholeNumber), cli.Nothing)
	f.Add("", "budget", "D", "", "about how long a row and placement may take: fewer iterations than -n and -w where they do not fit", cli.Into(&b.Budget, cli.Duration), cli.Nothing)
	f.Add("c", "check", "0|1", "1", "check every element of the result", o.setCheck, bits.Complete)
	f.Add("", "mode", "MODE", "throughput", "throughput: no barrier between iterations, as nccl-tests; latency: a barrier before each, as OSU", cli.Into(&b.Mode, cli.Named[bench.Mode](modes)), modes.Complete)
	f.Add("", "memory", "KIND", "registered", "buffers: registered, from the group; ordinary; huge, which is ordinary in huge pages and not for GPUs", cli.Into(&b.Memory, cli.Named[bench.Kind](memories)), memories.Complete)
	f.Add("", "rewrite", "", "", "owners write their input before and read their result in each timed iteration", cli.Into(&b.Rewrite, cli.Yes), cli.Nothing)
	f.Add("", "seed", "N", "1", "input data", cli.Into(&b.Seed, cli.Seed), cli.Nothing)
	f.Add("", "stages", "", "", "print what each stage of the pipeline took: registering, copying, sending, receiving, reducing", cli.Into(&b.Stages, cli.Yes), cli.Nothing)
}

func (o *options) declareCommunication(f *cli.Flags) {
	f.Group = howToMeasure
	f.Add("t", "transport", "NAME", "auto", "how ranks reach each other: auto inproc shm tcp verbs", o.orNumber(cli.Into(&o.transport, transports.Find), "-t", o.setThreads), transports.Complete)
	f.Add("a", "algorithm", "NAME", "auto", "one of "+algorithms.Help(), o.orNumber(cli.Into(&o.algorithm, algorithms.Find), "-a", o.setAverage), algorithms.Complete)
	f.Add("", "device", "D", "cpu", "where buffers lie: cpu, or cuda or cuda:N for a GPU's memory, in programs built with -tags cuda", deviceInto(&o.gpu, &o.gpuNumber), devices.Complete)
	f.Add("", "route", "NAME", "", "the way of messages from and to GPUs: direct, where RDMA devices reach their memory; staged, copied through the host and added on the GPU; hosted, added on the host (direct, else hosted)", cli.Into(&o.route, route), routes.Complete)
	f.Add("", "rdma", "LIST", "", "RDMA devices, as in mlx5_0,mlx5_1:2; lanes go over them in turn (the first that can be used)", cli.Into(&o.rdma, cli.Words), completeRDMA)
	f.Add("", "register-from", "SIZE", "512K", "over RDMA, pieces of ordinary memory are registered from this size on, and copied below; or never", cli.Into(&o.registerFrom, registerFrom), cli.Nothing)
	f.Add("", "reproducible", "on|off", "on", "sum every element in rank order", cli.Into(&o.reproducible, onOff), switches.Complete)
	f.Add("", "profile", "FILE", "", "cost model to choose algorithms by, as arbench tune writes it", cli.Into(&o.profile, profile), cli.Files)
	f.Add("", "subchunk", "SIZE", "256K", "most bytes that the pipeline moves at a time", cli.Into(&o.subChunk, bench.ParseSize), cli.Nothing)
	f.Add("", "depth", "N", "", "sub-chunks in flight (4, or 2 where ranks share processors)", cli.Into(&o.depth, cli.WholeNumber), cli.Nothing)
	f.Add("", "conns", "N", "1", "connections per neighbour", cli.Into(&o.conns, cli.WholeNumber), cli.Nothing)
	f.Add("", "listen", "ADDR", "", "IP address to listen on (all)", cli.Into(&o.tcp.Listen, cli.Text), cli.Nothing)
	f.Add("", "advertise", "ADDR", "", "what other ranks dial: host or host:port (the address listened on)", cli.Into(&o.tcp.Advertise, cli.Text), cli.Nothing)
	f.Add("", "port-range", "A-B", "", "ports to listen on (any)", cli.Into(&o.tcp.Ports, tcp.ParsePortRange), cli.Nothing)
	f.Add("", "join-timeout", "D", "2m", "how long to wait for all ranks", cli.Into(&o.joinTimeout, cli.Duration), cli.Nothing)
	f.Add("T", "timeout", "D", "5m", "how long one collective may take", cli.Into(&o.timeout, cli.Duration), cli.Nothing)
}

// complete fills in what follows from the flags that were given, and refuses what makes
// no sense.
func (o *options) complete(given func(name string) bool) error {
	b := &o.bench
	if err := o.completeOthers(given); err != nil {
		return err
	}
	if given("stepfactor") && given("stepbytes") && b.Sizes.Factor > 1 { // nccl-tests has -f 1 beside -i
		return cli.Misused("-f and -i exclude each other; give the factor or the step between sizes, not both")
	}
	if given("sizes") {
		if given("minbytes") || given("maxbytes") || given("stepfactor") || given("stepbytes") {
			return cli.Misused("--sizes excludes -b, -e, -f and -i; give the list or the series, not both")
		}
		b.Sizes = bench.ListSizes(o.listed)
	}
	o.ranksSet = given("np")
	b.Exact = given("iters") || given("warmup-iters") // what was asked for, at every size
	b.Stages = b.Stages || o.timeline != ""
	if o.json != "" && !given("repeats") {
		b.Repeats = 9
	}
	fitSizes(&b.Sizes, given)
	if err := o.validate(); err != nil {
		return cli.Misused("%w", err)
	}
	for _, v := range []struct {
		flag, variable string
		to             *time.Duration
	}{{"timeout", "RINGO_OP_TIMEOUT", &o.timeout}, {"join-timeout", "RINGO_JOIN_TIMEOUT", &o.joinTimeout}} {
		if !given(v.flag) && os.Getenv(v.variable) != "" {
			*v.to = 0 // allreduce.Join reads the variable
		}
	}
	return nil
}

// fitSizes moves the default of one end of the sizes where the other end, which
// was given, lies beyond it.
func fitSizes(s *bench.Sizes, given func(name string) bool) {
	if given("minbytes") && !given("maxbytes") {
		s.Last = max(s.First, s.Last)
	}
	if given("maxbytes") && !given("minbytes") {
		s.First = min(s.First, s.Last)
	}
}
