package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// compatOptions is what flags of nccl-tests and osu-micro-benchmarks said that arbench has under
// other names, or not at all.
type compatOptions struct {
	gpus, threads int      // of each process, in nccl-tests; each is a rank here
	aggregated    int      // operations that nccl-tests counts as one iteration
	warmUp        int      // of osu-micro-benchmarks
	osu           bool     // -m MIN:MAX was given, so that -i and -x count iterations, as there
	notes         []string // what a reader of those programs' manuals should know
}

// ncclTestsHelp is the help topic about those flags.
const ncclTestsHelp = `Command lines of nccl-tests run with arbench in place of all_reduce_perf; -C
names the collectives of its other programs. Letters mean what they mean there,
except -t, -a and -C: arbench takes a name after them, and a number for what
nccl-tests means. What arbench does not have is refused, with what to do.`

// declareCompat adds the flags that only those programs' users look for.
func (o *options) declareCompat(f *cli.Flags) {
	f.Group = compatGroup
	x := &o.compat
	f.Add("g", "ngpus", "N", "1", "with --nthreads, the ranks to start here: their product", cli.Into(&x.gpus, cli.Int), cli.NoCompletion)
	f.Add("", "nthreads", "N", "1", "as above; -t N is the same", o.number(o.setThreads), cli.NoCompletion)
	f.Add("m", "agg-iters", "N", "1", "N times as many iterations; as MIN:MAX, the sizes of osu-micro-benchmarks, whose -i N and -x N are then the timed and the warm-up iterations", o.setAggregated, cli.NoCompletion)
	f.Add("z", "blocking", "0|1", "0", "1 is --mode latency", o.number(func(n int) error {
		if n != 0 {
			o.bench.Mode = bench.Latency
		}
		return nil
	}), bits.Complete)
	f.Add("R", "local-register", "0|1|2", "1", "0 is --memory ordinary; 1 and 2 are --memory registered", o.number(func(n int) error {
		o.bench.Memory = bench.Registered
		if n == 0 {
			o.bench.Memory = bench.Unregistered
		}
		return nil
	}), cli.NoCompletion)
	f.Add("", "average", "0|1|2|3", "3", "the time is always that of the slowest rank; -a N is the same", o.number(o.setAverage), cli.NoCompletion)
	f.Add("", "report-cputime", "0|1", "0", "processor time is always in the results of -J, as cpu_us; -C N is the same", o.number(o.setCPUTime), bits.Complete)
	f.Add("p", "parallel-init", "0|1", "1", "ranks always join at the same time", o.number(func(int) error { return nil }), bits.Complete)
	f.Add("y", "stream-null", "0", "0", "there is no choice of streams", o.unsupported("each rank has a stream of its own"), cli.NoCompletion)
	f.Add("G", "cudagraph", "0", "0", "there are no CUDA graphs", o.unsupported("operations are not captured in CUDA graphs"), cli.NoCompletion)
	f.Add("x", "cta-policy", "0", "0", "there is no such policy; see also -m", func(text string) error {
		return cli.Into(&x.warmUp, cli.Int)(text)
	}, cli.NoCompletion)
	f.Add("D", "device-implementation", "0", "0", "there is one implementation", o.unsupported("there is one implementation"), cli.NoCompletion)
	f.Add("V", "device-cta-count", "N", "", "for other implementations than 0", o.unsupported("there are no implementations on the device"), cli.NoCompletion)
	f.Add("S", "report-timestamps", "0", "0", "-J has the times of the run's begin and end", o.unsupported("the table has no times of day, and -J FILE writes those of the run's begin and end"), cli.NoCompletion)
	f.Add("M", "memory-report", "0", "0", "there is no report about memory", o.unsupported("there is no report about memory"), cli.NoCompletion)
}

// number is the setter of a flag that takes a whole number.
func (o *options) number(set func(n int) error) func(string) error {
	return func(text string) error {
		n, err := cli.Int(text)
		if err != nil {
			return err
		}
		return set(n)
	}
}

// unsupported refuses everything but 0, because of why.
func (o *options) unsupported(why string) func(string) error {
	return o.number(func(n int) error {
		if n != 0 {
			return fmt.Errorf("%s; leave this flag out", why)
		}
		return nil
	})
}

// orNumber is the setter of a flag whose letter has another meaning in nccl-tests: there
// it takes a number, and here a name.
func (o *options) orNumber(named func(string) error, letter string, set func(n int) error) func(string) error {
	return func(text string) error {
		n, err := strconv.Atoi(text)
		if err != nil {
			return named(text)
		}
		o.note("%s %d is taken as in nccl-tests; %s NAME means something else here, see arbench -h", letter, n, letter)
		return set(n)
	}
}

func (o *options) setThreads(n int) error {
	o.compat.threads = n
	return nil
}

func (o *options) setAverage(n int) error {
	if n != 3 {
		o.note("the time is always that of the slowest rank, as with nccl-tests' --average 3")
	}
	return nil
}

// setCheck also takes nccl-tests' number of iterations that are checked.
func (o *options) setCheck(text string) error {
	if n, err := strconv.Atoi(text); err == nil && n > 1 {
		o.note("-c %d checks one operation of each row and placement, as -c 1 does", n)
		text = "1"
	}
	return cli.Into(&o.bench.Check, parseBit)(text)
}

func (o *options) setCPUTime(n int) error {
	if n != 0 {
		o.note("the table shows elapsed time; processor time is in the results of -J, as cpu_us")
	}
	return nil
}

func (o *options) setAggregated(text string) error {
	first, last, osu := strings.Cut(text, ":")
	if !osu {
		return cli.Into(&o.compat.aggregated, cli.Int)(text)
	}
	o.compat.osu = true
	s := &o.bench.Sizes
	s.Factor = 2
	if first != "" {
		if err := cli.Into(&s.First, bench.ParseSize)(first); err != nil {
			return err
		}
	}
	if last == "" {
		return nil
	}
	return cli.Into(&s.Last, bench.ParseSize)(last)
}

// completeCompat puts what those flags said where arbench has it.
func (o *options) completeCompat(isSet func(name string) bool) error {
	x, b := &o.compat, &o.bench
	if isSet("ngpus") || x.threads != 1 {
		if isSet("np") {
			return cli.Usagef("-np and -g both say how many ranks to start; give one of them")
		}
		o.ranks = x.gpus * x.threads
		if !o.gpu {
			o.note("buffers lie in the host's memory; --device cuda puts them on GPUs")
		}
	}
	if x.aggregated > 1 {
		b.Iterations *= x.aggregated
	}
	if !x.osu {
		if x.warmUp != 0 {
			return cli.Usagef("-x %d: there is no policy for GPUs' thread blocks; leave this flag out, or give -w for warm-up iterations", x.warmUp)
		}
		return nil
	}
	if isSet("stepbytes") {
		b.Iterations, b.Sizes.Step = b.Sizes.Step, 0
	}
	if isSet("cta-policy") {
		b.WarmUp = x.warmUp
	}
	return nil
}

// note keeps a sentence for sayNotes.
func (o *options) note(format string, args ...any) {
	o.compat.notes = append(o.compat.notes, fmt.Sprintf(format, args...))
}

// printNotes prints the notes, once for all ranks.
func (o *options) printNotes(l launcher) {
	if l.builtin || l.rank != 0 {
		return
	}
	for _, note := range o.compat.notes {
		fmt.Fprintf(os.Stderr, "arbench: %s\n", note)
	}
}
