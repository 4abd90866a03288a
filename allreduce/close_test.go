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

// launchOverVerbs is a launcher that uses only RDMA. It skips the test if there is no device.
func launchOverVerbs(t *testing.T, ranks int, c allreduce.Config, f rankFunc) []error {
	c.Drivers = []transport.Driver{needVerbs(t)}
	return runGroup(t, ranks, c, f)
}

// needVerbs returns the RDMA driver, or skips the test if there is no usable device.
func needVerbs(t *testing.T) transport.Driver {
	t.Helper()
	d := verbs.New(verbs.Config{Control: tcp.New(tcp.Config{Listen: "127.0.0.1"})})
	testenv.Need(t, "rdma", d.Check)
	return d
}

// sample returns all values or, in -short mode, n random ones.
func sample[T any](rnd *rand.Rand, n int, values ...T) []T {
	if !testing.Short() || n >= len(values) {
		return values
	}
	chosen := make([]T, n)
	for i, k := range rnd.Perm(len(values))[:n] {
		chosen[i] = values[k]
	}
	return chosen
}

// sorted iterates over m in key order, so that a seed reproduces the random choices made in the loop.
func sorted[V any](m map[string]V) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) {
		for _, key := range slices.Sorted(maps.Keys(m)) {
			if !yield(key, m[key]) {
				return
			}
		}
	}
}

// TestCloseAfterCollective checks that a rank that finishes its last collective and closes the
// group does not fail the ranks that are still waiting for a straggler.
func TestCloseAfterCollective(t *testing.T) {
	rnd, all := testenv.Rand(t), launchers()
	all["verbs"] = launchOverVerbs
	for transportName, launch := range sorted(all) {
		for _, name := range collectiveNames {
			counts, stragglers := sample(rnd, 1, 1, 50_000), sample(rnd, 2, 0, 1, 2)
			t.Run(transportName+"/"+name, func(t *testing.T) {
				t.Parallel()
				for _, count := range counts {
					for _, straggler := range stragglers {
						requireNoErrors(t, launch(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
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
