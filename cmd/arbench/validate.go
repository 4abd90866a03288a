package main

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// The most that -np starts and --conns opens.
const (
	maxRanks = 1024
	maxConns = 16
)

// validate says in one sentence what makes no sense, if anything.
func (o *options) validate() error {
	b := &o.bench
	if err := b.Sizes.Validate(); err != nil {
		return fmt.Errorf("%w; see -b, -e, -f and -i", err)
	}
	switch {
	case o.ranks < 1 || o.ranks > maxRanks:
		return fmt.Errorf("-np %d: give 1 to %d ranks", o.ranks, maxRanks)
	case b.Iterations < 1:
		return fmt.Errorf("-n %d: give at least 1 timed iteration", b.Iterations)
	case b.WarmUp < 0:
		return fmt.Errorf("-w %d: give 0 or more warm-up iterations", b.WarmUp)
	case o.cycles < 0:
		return fmt.Errorf("-N %d: give how often to measure, or 0 to go on until Ctrl-C", o.cycles)
	case b.Repeats < 0:
		return fmt.Errorf("--repeats %d: give how often to measure again, or 0", b.Repeats)
	case b.Budget < 0:
		return fmt.Errorf("--budget %v: give a positive duration, such as 500ms, or 0 for no limit", b.Budget)
	case o.depth < 0:
		return fmt.Errorf("--depth %d: give at least 1, or 0 for the tuned value", o.depth)
	case o.conns < 0 || o.conns > maxConns:
		return fmt.Errorf("--conns %d: give 1 to %d, or 0 for the tuned value", o.conns, maxConns)
	case o.timeout <= 0:
		return fmt.Errorf("--timeout %v: give a positive duration, such as 30s", o.timeout)
	case o.joinTimeout <= 0:
		return fmt.Errorf("--join-timeout %v: give a positive duration, such as 30s", o.joinTimeout)
	case o.gpu && (b.Rewrite || b.Memory == bench.HugePages):
		return fmt.Errorf("--device cuda excludes --rewrite and --memory huge, which are about the host's memory")
	case !o.gpu && o.gpuPath != allreduce.GPUDirectRDMA:
		return fmt.Errorf("--route %v is about a GPU's memory; add --device cuda", o.gpuPath)
	case b.Root < 0:
		return fmt.Errorf("-r %d: give a rank from 0 on; each root needs a run of its own", b.Root)
	case o.minBusBW > 0 && !slices.ContainsFunc(b.Collectives, func(c bench.Collective) bool { return c.BusFactor(2) > 0 }):
		return fmt.Errorf("--min-busbw: a barrier moves no data and has no bandwidth")
	case !(o.minBusBW >= 0):
		return fmt.Errorf("--min-busbw %v: give a positive number of GB/s", o.minBusBW)
	case o.tcp.Listen != "" && net.ParseIP(o.tcp.Listen) == nil:
		return fmt.Errorf("--listen %s: give an IP address of this machine, without a port", o.tcp.Listen)
	}
	if err := o.validateOperators(); err != nil {
		return err
	}
	return o.validateOutputs()
}

// validateOperators refuses an operator that was named for a type for which it is not
// defined, and says what is. Where all of either are measured, such pairs are left out.
func (o *options) validateOperators() error {
	b := &o.bench
	reduces := func(c bench.Collective) bool { return schedule.Collective(c).Reduces() }
	if len(b.Types) == len(types.Available) || len(b.Ops) == len(operators.Available) || !slices.ContainsFunc(b.Collectives, reduces) {
		return nil
	}
	for _, t := range b.Types {
		for _, op := range b.Ops {
			if op.Supports(t) {
				continue
			}
			ops := slices.DeleteFunc(reduce.Ops(), func(op reduce.Op) bool { return !op.Supports(t) })
			of := slices.DeleteFunc(reduce.Types(), func(t reduce.Type) bool { return !op.Supports(t) })
			return fmt.Errorf("-o %v is not defined for -d %v; for %v there are: %s; %v is for: %s", op, t,
				t, strings.Join(namesOf(ops), ", "), op, strings.Join(namesOf(of), ", "))
		}
	}
	return nil
}

// resultFile is where a flag has results go.
type resultFile struct{ flag, path string }

// resultFiles lists those that were asked for.
func (o *options) resultFiles() []resultFile {
	all := []resultFile{{"-J", o.json}, {"--csv", o.csv}, {"--plot", o.plot}, {"--timeline", o.timeline}}
	return slices.DeleteFunc(all, func(f resultFile) bool { return f.path == "" })
}

// validateOutputs looks at the names of the result files.
func (o *options) validateOutputs() error {
	names := map[string]string{}
	for _, out := range o.resultFiles() {
		path := filepath.Clean(out.path)
		if names[path] != "" {
			return fmt.Errorf("%s and %s both write to %q; give them different files", names[path], out.flag, out.path)
		}
		names[path] = out.flag
	}
	if _, err := bench.PlotFormat(o.plot); o.plot != "" && err != nil {
		return fmt.Errorf("--plot: %w", err)
	}
	if _, err := bench.TimelineFormat(o.timeline); o.timeline != "" && err != nil {
		return fmt.Errorf("--timeline: %w", err)
	}
	return nil
}

// validateEnvironment says whether the options make sense under l.
func (o *options) validateEnvironment(l launcher) error {
	ranks := o.ranks
	if l.found {
		ranks = l.ranks
		if n := o.compat.gpus * o.compat.threads; n > 1 && !l.builtin {
			return cli.Usagef("each rank is a process here, and a launcher started this one; have it start %d, and leave out -g and -t N", n*l.ranks)
		}
		if o.transport == "inproc" {
			return cli.Usagef("%w", errors.New("-t inproc joins goroutines of one process, but a launcher started this one as a rank; use -t tcp"))
		}
	}
	if o.transport == "verbs" || o.rdma != nil { // found out once, and not by each rank
		if err := o.verbs(tcp.Config{}).Check(); err != nil {
			return cli.Usagef("%w", fmt.Errorf("%w; arbench devices lists what there is", err))
		}
	}
	if err := o.checkDevice(); err != nil {
		return err
	}
	if o.timeline != "" && ranks == 1 {
		return cli.Usagef("%w", errors.New("--timeline shows messages, and one rank sends none; add ranks with -np 2"))
	}
	rooted := func(c bench.Collective) bool { return schedule.Collective(c).Rooted() }
	if o.bench.Root >= ranks && slices.ContainsFunc(o.bench.Collectives, rooted) {
		return cli.Usagef("-r %d: the ranks are 0 to %d", o.bench.Root, ranks-1)
	}
	if o.minBusBW > 0 && ranks == 1 {
		return cli.Usagef("%w", errors.New("--min-busbw needs at least 2 ranks: one has no bus bandwidth"))
	}
	return nil
}
