package allreduce_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// TestMismatchMessages checks that the error on every rank describes the calls and their
// difference.
func TestMismatchMessages(t *testing.T) {
	rnd := testenv.Rand(t)
	allReduce := func(n int, op reduce.Op) rankFunc {
		return func(ctx context.Context, g *allreduce.Group) error {
			return allreduce.AllReduce(ctx, g, make([]float32, n), op)
		}
	}
	named := func(name string, commutes bool) reduce.Op {
		return reduce.Func(name, commutes, func(in, inout []float32) {})
	}
	broadcastFrom := func(root int) rankFunc {
		return func(ctx context.Context, g *allreduce.Group) error {
			return errors.Join(allreduce.Broadcast(ctx, g, make([]float32, 1000), root), g.Barrier(ctx))
		}
	}
	for _, c := range sample(rnd, 5, []struct {
		name                     string
		all, other               rankFunc
		wantCall, wantDifference string
	}{
		{"count", allReduce(1000, reduce.Sum), allReduce(1001, reduce.Sum), "of 1001 float32", "they differ in the count"},
		{"count 0", allReduce(1000, reduce.Sum), allReduce(0, reduce.Sum), "of 0 float32", "they differ in the count"},
		{"large", allReduce(1<<20, reduce.Sum), allReduce(1<<20+1, reduce.Sum), "of 1048577 float32", "they differ in the count"},
		{"small and large", allReduce(1000, reduce.Sum), allReduce(1<<20, reduce.Sum), "of 1048576 float32", "they differ in the count"},
		{"large and small", allReduce(1<<20, reduce.Sum), allReduce(1000, reduce.Sum), "of 1000 float32", "they differ in the count"},
		{"operator", allReduce(1000, reduce.Sum), allReduce(1000, reduce.Max), "with max", "they differ in the operator"},
		{"type", allReduce(1000, reduce.Sum), func(ctx context.Context, g *allreduce.Group) error {
			return allreduce.AllReduce(ctx, g, make([]int32, 1000), reduce.Sum)
		}, "of 1000 int32", "they differ in the type"},
		{"long operator", allReduce(1000, named("largest value by absolute magnitude", true)),
			allReduce(1000, named("largest value by signed magnitude", true)), "with largest val~", "they differ in the operator"},
		{"commutativity", allReduce(1000, named("f", true)), allReduce(1000, named("f", false)),
			"with f (which does not commute)", "they differ in whether the operator commutes"},
		{"root", broadcastFrom(0), broadcastFrom(1), "of 1000 float32 with root 1", "they differ in the root"},
		{"order", allReduce(1, reduce.Max), func(ctx context.Context, g *allreduce.Group) error { return g.Barrier(ctx) },
			"barrier #1", "they differ in the collective"},
	}...) {
		for name, driver := range sampleMap(rnd, 1, drivers()) {
			// TestArgumentMismatch covers this, without checking the text
			if c.name == "root" && name == "tcp" {
				continue
			}
			t.Run(c.name+"/"+name, func(t *testing.T) {
				leak.Check(t)
				errs := runGroup(t, 4, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
					call := c.all
					if g.Rank() == 2 {
						call = c.other
					}
					err := call(ctx, g)
					if again := g.Barrier(ctx); !errors.Is(again, allreduce.ErrAborted) {
						return fmt.Errorf("Barrier after the mismatch: got %v, want ErrAborted", again)
					}
					return err
				})
				for rank, err := range errs {
					if !errors.Is(err, allreduce.ErrMismatch) || !strings.Contains(err.Error(), c.wantCall) ||
						!strings.Contains(err.Error(), "rank 2 called") || !strings.Contains(err.Error(), c.wantDifference) {
						t.Errorf("rank %d: %v", rank, err)
					}
				}
			})
		}
	}
}

// TestBroadcastWithTwoRoots checks that if both ranks act as the root, at least one detects the
// mismatch by the next collective.
func TestBroadcastWithTwoRoots(t *testing.T) {
	for name, driver := range drivers() {
		for _, next := range []string{"barrier", "broadcast"} {
			if name == "tcp" && next == "broadcast" {
				continue // a rank that only sends cannot detect it
			}
			t.Run(name+"/"+next, func(t *testing.T) {
				errs := runGroup(t, 2, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
					if err := allreduce.Broadcast(ctx, g, []float32{1}, g.Rank()); err != nil {
						return err
					}
					if next == "broadcast" { // neither rank waits for the other
						return allreduce.Broadcast(ctx, g, []float32{1}, g.Rank())
					}
					return g.Barrier(ctx)
				})
				assert.ErrorIs(t, errors.Join(errs...), allreduce.ErrMismatch)
			})
		}
	}
}

// wantMismatch checks that all of 3 ranks get ErrMismatch from f or, if a rank needs nothing from
// the peer that disagrees, from a later collective.
func wantMismatch(t *testing.T, launch launcher, f rankFunc) {
	t.Helper()
	errs := launch(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if err := f(ctx, g); err != nil {
			return err
		}
		return cmp.Or(g.Barrier(ctx), g.Barrier(ctx))
	})
	for rank, err := range errs {
		assert.ErrorIs(t, err, allreduce.ErrMismatch, "rank %d", rank)
	}
}

// TestArgumentMismatch changes each argument of each collective on one rank.
func TestArgumentMismatch(t *testing.T) {
	rnd := testenv.Rand(t)
	for transportName, launch := range sorted(launchers()) {
		for _, name := range sample(rnd, 5, collectiveNames...) {
			arguments := []string{"collective"}
			if name != "Barrier" {
				arguments = append(arguments, "count", "zero count", "type")
			}
			if strings.Contains(name, "Reduce") || name == "Scan" {
				arguments = append(arguments, "operator")
			}
			switch strings.TrimSuffix(name, "V") {
			case "Reduce", "Gather", "Scatter", "Broadcast":
				arguments = append(arguments, "root")
			}
			for _, argument := range sample(rnd, 1, arguments...) {
				t.Run(transportName+"/"+name+"/"+argument, func(t *testing.T) {
					t.Parallel()
					for badRank := range 2 { // the root, and another rank
						wantMismatch(t, launch, func(ctx context.Context, g *allreduce.Group) error {
							a := callArgs{count: 4, op: reduce.Sum}
							if g.Rank() == badRank {
								switch argument {
								case "collective":
									return allreduce.AllGather(ctx, g, make([]byte, 3), []byte{0})
								case "type":
									return callCollective[float32](ctx, g, name, a)
								case "count":
									a.count++
								case "zero count":
									a.count = 0
								case "operator":
									a.op = reduce.Max
								case "root":
									a.root = 1
								}
							}
							return callCollective[int32](ctx, g, name, a)
						})
					}
				})
			}
		}
	}
}

func TestAllToAllVCountMismatch(t *testing.T) {
	cases := [][2]int{{10, 0}, {0, 10}, {10, 12}, {12, 10}, {1 << 17, 1 << 16}, {1 << 16, 1 << 17}, {1 << 16, 0}}
	all := launchers()
	all["verbs"] = launchOverVerbs
	for name, launch := range all {
		for _, c := range cases {
			t.Run(fmt.Sprintf("%s/send %d receive %d", name, c[0], c[1]), func(t *testing.T) {
				wantMismatch(t, launch, func(ctx context.Context, g *allreduce.Group) error {
					send, recv := []int{4, 4, 4}, []int{4, 4, 4}
					switch g.Rank() {
					case 0:
						send[1] = c[0]
					case 1:
						recv[0] = c[1]
					}
					dst, src := make([]int32, 8+recv[0]), make([]int32, 8+send[1])
					err := allreduce.AllToAllV(ctx, g, dst, src, send, recv)
					if g.Rank() == 1 {
						assert.ErrorContains(t, err, fmt.Sprintf("of %d int32 from rank 0", c[0]))
					}
					return err
				})
			})
		}
	}
}

// TestGroupCreationMismatch checks the calls that are built from other collectives.
func TestGroupCreationMismatch(t *testing.T) {
	sub := func(ranks ...int) rankFunc {
		return func(ctx context.Context, g *allreduce.Group) error { _, err := g.Sub(ctx, ranks); return err }
	}
	split := func(ctx context.Context, g *allreduce.Group) error { _, err := g.Split(ctx, 0, 0); return err }
	grow := func(ctx context.Context, g *allreduce.Group) error { _, err := g.Grow(ctx); return err }
	collective := func(name string) rankFunc {
		return func(ctx context.Context, g *allreduce.Group) error {
			return callCollective[int32](ctx, g, name, callArgs{count: 1})
		}
	}
	for name, calls := range map[string][2]rankFunc{
		"Sub members":         {sub(0, 1), sub(1, 2)},
		"Sub order":           {sub(0, 1), sub(1, 0)},
		"Sub and Split":       {sub(0, 1, 2), split},
		"Split and AllGather": {split, collective("AllGather")},
		"Grow and Broadcast":  {grow, collective("Broadcast")},
	} {
		for transportName, launch := range launchers() {
			t.Run(transportName+"/"+name, func(t *testing.T) {
				wantMismatch(t, launch, func(ctx context.Context, g *allreduce.Group) error {
					return calls[g.Rank()%2](ctx, g)
				})
			})
		}
	}
}

// slowDriver delays every stage of a rank's bootstrap, including those after the last exchange.
type slowDriver struct{ transport.Driver }

func (d slowDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	return slowTransport{tr}, err
}

type slowTransport struct{ transport.Transport }

func (t slowTransport) Caps() transport.Caps {
	time.Sleep(50 * time.Millisecond) //nolint:forbidigo // the delay creates the straggler under test
	return t.Transport.Caps()
}

// TestMismatchDuringJoin checks that a rank that is still in Join when its peers' first collective
// fails gets a group, and the error from its own first collective.
func TestMismatchDuringJoin(t *testing.T) {
	leak.Check(t)
	driver := drivers()["tcp"]()
	configs := []allreduce.Config{using(driver), using(driver), using(slowDriver{driver})}
	requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		err := allreduce.Broadcast(ctx, g, make([]int, 1+g.Rank()), 0)
		assert.ErrorIs(t, cmp.Or(err, g.Barrier(ctx)), allreduce.ErrMismatch)
		return nil
	}))
}

// TestMismatchAfterPeersMovedOn checks that a mismatch is detected when the only rank that disagrees
// receives nothing, and the others are already waiting in the next collective.
func TestMismatchAfterPeersMovedOn(t *testing.T) {
	t.Parallel()
	c := withAlgorithm(allreduce.Config{}, "broadcast:flat")
	errs := runGroup(t, 3, c, func(ctx context.Context, g *allreduce.Group) error {
		ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
		defer cancel()
		x := make([]int, 1)
		for root := range g.Size() { // opens all connections, so that small sends do not block
			if err := allreduce.Broadcast(ctx, g, x, root); err != nil {
				return err
			}
		}
		if err := allreduce.Broadcast(ctx, g, x, []int{0, 0, 1}[g.Rank()]); err != nil {
			return err
		}
		return allreduce.Broadcast(ctx, g, x, 2)
	})
	for rank, err := range errs {
		assert.ErrorIs(t, err, allreduce.ErrMismatch, "rank %d", rank)
	}
}

// TestMismatchAcrossAlgorithms uses counts so different that the ranks select different algorithms,
// protocols and peers.
func TestMismatchAcrossAlgorithms(t *testing.T) {
	testenv.Long(t) // ranks that wait for different peers detect the mismatch only after a delay
	rnd := testenv.Rand(t)
	counts := [][2]int{{0, 1000}, {1000, 0}, {0, 1 << 20}, {1 << 20, 0}, {1, 20_000}, {20_000, 1}, {1 << 20, 3000}, {3000, 1 << 20}}
	for name, configure := range sorted(topologies()) {
		for _, c := range counts {
			ranks := pick(rnd, 4, 5, 8)
			badRank := rnd.IntN(ranks)
			t.Run(fmt.Sprintf("%s/P=%d/%d but %d on rank %d", name, ranks, c[0], c[1], badRank), func(t *testing.T) {
				t.Parallel()
				errs := runRanks(t, configure(ranks, allreduce.Config{}), func(ctx context.Context, g *allreduce.Group) error {
					n := c[0]
					if g.Rank() == badRank {
						n = c[1]
					}
					if err := allreduce.AllReduce(ctx, g, make([]float32, n), reduce.Sum); err != nil || n > 0 {
						return err
					}
					return g.Barrier(ctx) // an empty result does not depend on the peer that disagrees
				})
				for rank, err := range errs {
					assert.ErrorIs(t, err, allreduce.ErrMismatch, "rank %d", rank)
				}
			})
		}
	}
}
