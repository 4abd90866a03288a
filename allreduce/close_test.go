package allreduce_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// callArgs are the arguments of a collective. A collective ignores those it does not take.
type callArgs struct {
	count, root int
	op          reduce.Op
}

// collectiveNames lists the collectives that callCollective can run.
var collectiveNames = []string{
	"AllReduce", "Reduce", "ReduceScatter", "ReduceScatterV", "Scan", "AllGather", "AllGatherV",
	"Gather", "GatherV", "Scatter", "ScatterV", "AllToAll", "AllToAllV", "Broadcast", "Barrier",
}

// callCollective runs the named collective on zeroed buffers of the right size.
func callCollective[T int32 | float32](ctx context.Context, g *allreduce.Group, name string, a callArgs) error {
	block, all := make([]T, a.count), make([]T, a.count*g.Size())
	counts := slices.Repeat([]int{a.count}, g.Size())
	switch name {
	case "AllReduce":
		return allreduce.AllReduce(ctx, g, block, a.op)
	case "Reduce":
		return allreduce.Reduce(ctx, g, block, block, a.op, a.root)
	case "ReduceScatter":
		return allreduce.ReduceScatter(ctx, g, block, all, a.op)
	case "ReduceScatterV":
		return allreduce.ReduceScatterV(ctx, g, block, all, counts, a.op)
	case "Scan":
		return allreduce.Scan(ctx, g, block, block, a.op)
	case "AllGather":
		return allreduce.AllGather(ctx, g, all, block)
	case "AllGatherV":
		return allreduce.AllGatherV(ctx, g, all, block, counts)
	case "Gather":
		return allreduce.Gather(ctx, g, all, block, a.root)
	case "GatherV":
		return allreduce.GatherV(ctx, g, all, block, counts, a.root)
	case "Scatter":
		return allreduce.Scatter(ctx, g, block, all, a.root)
	case "ScatterV":
		return allreduce.ScatterV(ctx, g, block, all, counts, a.root)
	case "AllToAll":
		return allreduce.AllToAll(ctx, g, slices.Clone(all), all)
	case "AllToAllV":
		return allreduce.AllToAllV(ctx, g, slices.Clone(all), all, counts, counts)
	case "Broadcast":
		return allreduce.Broadcast(ctx, g, block, a.root)
	case "Barrier":
		return g.Barrier(ctx)
	}
	return fmt.Errorf("unknown collective %q", name)
}

// rankFunc is the body of one rank.
type rankFunc = func(ctx context.Context, g *allreduce.Group) error

// launcher runs f on every rank of a new group and returns the errors by rank.
type launcher func(t *testing.T, ranks int, c allreduce.Config, f rankFunc) []error

// launchers returns a launcher for each transport, and one that spreads the ranks over two hosts.
func launchers() map[string]launcher {
	all := map[string]launcher{
		"two hosts": func(t *testing.T, ranks int, c allreduce.Config, f rankFunc) []error {
			return runOnHosts(t, []int{(ranks + 1) / 2, ranks / 2}, c, f)
		},
	}
	for name, driver := range drivers() {
		all[name] = func(t *testing.T, ranks int, c allreduce.Config, f rankFunc) []error {
			c.Drivers = []transport.Driver{driver()}
			return runGroup(t, ranks, c, f)
		}
	}
	return all
}

// TestCloseAfterCollective checks that a rank that finishes its last collective and closes the
// group does not fail the ranks that are still waiting for a straggler.
func TestCloseAfterCollective(t *testing.T) {
	const ranks = 3
	for transportName, launch := range launchers() {
		for _, name := range collectiveNames {
			t.Run(transportName+"/"+name, func(t *testing.T) {
				t.Parallel()
				for _, count := range []int{1, 50_000} {
					for straggler := range ranks {
						requireNoErrors(t, launch(t, ranks, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
							if g.Rank() == straggler {
								//nolint:forbidigo // the delay creates the straggler under test
								time.Sleep(10 * time.Millisecond) // longer than the peers spin
							}
							return callCollective[int32](ctx, g, name, callArgs{count: count, op: reduce.Sum})
						}))
					}
				}
			})
		}
	}
}
