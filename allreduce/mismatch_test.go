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

// A mismatchCase has one rank make a different call than the others.
type mismatchCase struct {
	name           string
	common, odd    rankFunc
	wantCall       string // in the description of the odd call
	wantDifference string
}

func mismatchCases() []mismatchCase {
	allReduce := func(n int, op reduce.Op) rankFunc {
		return func(ctx context.Context, g *allreduce.Group) error {
			return allreduce.AllReduce(ctx, g, make([]float32, n), op)
		}
	}
	sum := func(n int) rankFunc { return allReduce(n, reduce.Sum) }
	sumOfInts := func(ctx context.Context, g *allreduce.Group) error {
		return allreduce.AllReduce(ctx, g, make([]int32, 1000), reduce.Sum)
	}
	withOperator := func(name string, commutes bool) rankFunc {
		return allReduce(1000, reduce.Func(name, commutes, func(in, inout []float32) {}))
	}
	broadcastFrom := func(root int) rankFunc {
		return func(ctx context.Context, g *allreduce.Group) error {
			if err := allreduce.Broadcast(ctx, g, make([]float32, 1000), root); err != nil {
				return err
			}
			return g.Barrier(ctx) // a root receives nothing, so it may learn of the mismatch only here
		}
	}
	gatherLengths := func(ctx context.Context, g *allreduce.Group) error { // like the first step of AllGatherBytes
		return allreduce.AllGather(ctx, g, make([]int, g.Size()), []int{0})
	}
	gatherBytes := func(ctx context.Context, g *allreduce.Group) error {
		_, err := allreduce.AllGatherBytes(ctx, g, nil)
		return err
	}

	return []mismatchCase{
		{name: "count", common: sum(1000), odd: sum(1001), wantCall: "of 1001 float32", wantDifference: "the count"},
		{name: "count 0", common: sum(1000), odd: sum(0), wantCall: "of 0 float32", wantDifference: "the count"},
		{name: "large", common: sum(1 << 20), odd: sum(1<<20 + 1), wantCall: "of 1048577 float32", wantDifference: "the count"},
		{name: "small and large", common: sum(1000), odd: sum(1 << 20), wantCall: "of 1048576 float32", wantDifference: "the count"},
		{name: "large and small", common: sum(1 << 20), odd: sum(1000), wantCall: "of 1000 float32", wantDifference: "the count"},
		{name: "operator", common: sum(1000), odd: allReduce(1000, reduce.Max), wantCall: "with max", wantDifference: "the operator"},
		{name: "type", common: sum(1000), odd: sumOfInts, wantCall: "of 1000 int32", wantDifference: "the type"},
		{
			name:           "long operator", // the names differ only in the part that the description cuts off
			common:         withOperator("largest value by absolute magnitude", true),
			odd:            withOperator("largest value by signed magnitude", true),
			wantCall:       "with largest val~",
			wantDifference: "the operator",
		},
		{
			name:           "commutativity",
			common:         withOperator("f", true),
			odd:            withOperator("f", false),
			wantCall:       "with f (which does not commute)",
			wantDifference: "whether the operator commutes",
		},
		{name: "root", common: broadcastFrom(0), odd: broadcastFrom(1), wantCall: "of 1000 float32 with root 1", wantDifference: "the root"},
		{name: "step", common: gatherLengths, odd: gatherBytes, wantCall: "allgatherbytes #1", wantDifference: "the collective"},
		{name: "order", common: allReduce(1, reduce.Max), odd: runBarrier, wantCall: "barrier #1", wantDifference: "the collective"},
	}
}

// TestMismatchMessages checks that the error on every rank describes the calls and their
// difference.
func TestMismatchMessages(t *testing.T) {
	rnd := testenv.Rand(t)
	for _, c := range sample(rnd, 5, mismatchCases()) {
		for name, driver := range sampleMap(rnd, 1, drivers()) {
			if c.name == "root" && name == "tcp" {
				continue // TestArgumentMismatch covers this, without checking the text
			}
			t.Run(c.name+"/"+name, func(t *testing.T) {
				leak.Check(t)
				c.check(t, using(driver()))
			})
		}
	}
}

func (c mismatchCase) check(t *testing.T, cfg allreduce.Config) {
	errs := runGroup(t, 4, cfg, func(ctx context.Context, g *allreduce.Group) error {
		call := c.common
		if g.Rank() == 2 {
			call = c.odd
		}
		err := call(ctx, g)
		assert.ErrorIs(t, g.Barrier(ctx), allreduce.ErrAborted, "Barrier after the mismatch on rank %d", g.Rank())
		return err
	})

	for rank, err := range errs {
		assert.ErrorIs(t, err, allreduce.ErrMismatch, "rank %d", rank)
		assert.ErrorContains(t, err, "rank 2 called", "rank %d", rank)
		assert.ErrorContains(t, err, c.wantCall, "rank %d", rank)
		assert.ErrorContains(t, err, "they differ in "+c.wantDifference, "rank %d", rank)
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
		if err := g.Barrier(ctx); err != nil {
			return err
		}
		return g.Barrier(ctx)
	})

	for rank, err := range errs {
		assert.ErrorIs(t, err, allreduce.ErrMismatch, "rank %d", rank)
	}
}

// TestArgumentMismatch changes each argument of each collective on one rank.
func TestArgumentMismatch(t *testing.T) {
	rnd := testenv.Rand(t)
	for transportName, launch := range sampleLaunchers(t, launchers()) {
		for _, name := range sample(rnd, 5, collectiveNames) {
			for _, argument := range testenv.Sample(rnd, 1, argumentsOf(name)) {
				t.Run(transportName+"/"+name+"/"+argument, func(t *testing.T) {
					t.Parallel()
					for oddRank := range 2 { // the root, and another rank
						wantMismatch(t, launch, func(ctx context.Context, g *allreduce.Group) error {
							if g.Rank() == oddRank {
								return callWithChange(ctx, g, name, argument)
							}
							return callWithChange(ctx, g, name, "nothing")
						})
					}
				})
			}
		}
	}
}

// argumentsOf returns what callWithChange can change in the named collective.
func argumentsOf(name string) []string {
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
	return arguments
}

// callWithChange runs the named collective on 4 int32 with Sum and root 0, except for the given change.
func callWithChange(ctx context.Context, g *allreduce.Group, name, change string) error {
	a := callArgs{count: 4, op: reduce.Sum}
	switch change {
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
	return callCollective[int32](ctx, g, name, a)
}

// TestAllToAllVCountMismatch has rank 0 send rank 1 a block of another length than it expects. No other
// rank knows either length, so rank 1 has to detect this.
func TestAllToAllVCountMismatch(t *testing.T) {
	cases := []struct{ sent, expected int }{
		{10, 0}, {0, 10}, {10, 12}, {12, 10}, {1 << 17, 1 << 16}, {1 << 16, 1 << 17}, {1 << 16, 0},
	}
	for name, launch := range sampleLaunchers(t, launchersWithVerbs()) {
		for _, c := range cases {
			t.Run(fmt.Sprintf("%s/send %d receive %d", name, c.sent, c.expected), func(t *testing.T) {
				wantMismatch(t, launch, func(ctx context.Context, g *allreduce.Group) error {
					sendCounts := []int{4, 4, 4}
					recvCounts := []int{4, 4, 4}
					switch g.Rank() {
					case 0:
						sendCounts[1] = c.sent
					case 1:
						recvCounts[0] = c.expected
					}

					src := make([]int32, total(sendCounts))
					dst := make([]int32, total(recvCounts))
					err := allreduce.AllToAllV(ctx, g, dst, src, sendCounts, recvCounts)
					if g.Rank() == 1 {
						assert.ErrorContains(t, err, fmt.Sprintf("of %d int32 from rank 0", c.sent))
					}
					return err
				})
			})
		}
	}
}

// The last step of Split only synchronizes. An AllGather would move data that grows with the square of the ranks.
func TestSplitEndsWithABarrier(t *testing.T) {
	requireNoErrors(t, runGroup(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if _, err := g.Split(ctx, allreduce.NoColor, 0); err != nil {
			return err
		}

		operations := g.FlightRecord().Operations
		last := operations[len(operations)-1]
		assert.Equal(t, "split #2", last.Call)
		assert.Equal(t, 1, last.Bytes)
		return nil
	}))
}

// TestGroupCreationMismatch checks the calls that are built from other collectives.
func TestGroupCreationMismatch(t *testing.T) {
	sub := func(ranks ...int) rankFunc {
		return func(ctx context.Context, g *allreduce.Group) error {
			_, err := g.Sub(ctx, ranks)
			return err
		}
	}
	split := func(ctx context.Context, g *allreduce.Group) error {
		_, err := g.Split(ctx, 0, 0)
		return err
	}
	grow := func(ctx context.Context, g *allreduce.Group) error {
		_, err := g.Grow(ctx)
		return err
	}
	collective := func(name string) rankFunc {
		return func(ctx context.Context, g *allreduce.Group) error {
			return callCollective[int32](ctx, g, name, callArgs{count: 1})
		}
	}

	// Split and Sub begin with an AllGather, and Grow with a Broadcast.
	cases := map[string]struct{ onEvenRanks, onOddRanks rankFunc }{
		"Sub members":         {sub(0, 1), sub(1, 2)},
		"Sub order":           {sub(0, 1), sub(1, 0)},
		"Sub and Split":       {sub(0, 1, 2), split},
		"Split and AllGather": {split, collective("AllGather")},
		"Grow and Broadcast":  {grow, collective("Broadcast")},
	}
	for name, c := range cases {
		for transportName, launch := range sampleLaunchers(t, launchers()) {
			t.Run(transportName+"/"+name, func(t *testing.T) {
				wantMismatch(t, launch, func(ctx context.Context, g *allreduce.Group) error {
					if g.Rank()%2 == 0 {
						return c.onEvenRanks(ctx, g)
					}
					return c.onOddRanks(ctx, g)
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
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		driver := cfg.Drivers[0]
		configs := []allreduce.Config{using(driver), using(driver), using(slowDriver{driver})}

		requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
			x := make([]int, 1+g.Rank()) // a different length on each rank
			broadcastErr := allreduce.Broadcast(ctx, g, x, 0)
			barrierErr := g.Barrier(ctx) // the root may learn of the mismatch only here
			firstErr := cmp.Or(broadcastErr, barrierErr)
			assert.ErrorIs(t, firstErr, allreduce.ErrMismatch)
			return nil
		}))
	})
}

// TestMismatchAfterPeersMovedOn checks that a mismatch is detected when the only rank that disagrees
// receives nothing, and the others are already waiting in the next collective.
func TestMismatchAfterPeersMovedOn(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := withAlgorithm(cfg, "broadcast:flat")
		errs := runGroup(t, 3, c, func(ctx context.Context, g *allreduce.Group) error {
			ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
			defer cancel()

			x := make([]int, 1)
			for root := range g.Size() { // opens all connections, so that small sends do not block
				if err := allreduce.Broadcast(ctx, g, x, root); err != nil {
					return err
				}
			}

			// Only rank 2 disagrees. It waits for a message from rank 1, which sends none.
			rootByRank := []int{0, 0, 1}
			if err := allreduce.Broadcast(ctx, g, x, rootByRank[g.Rank()]); err != nil {
				return err
			}
			return allreduce.Broadcast(ctx, g, x, 2)
		})

		for rank, err := range errs {
			assert.ErrorIs(t, err, allreduce.ErrMismatch, "rank %d", rank)
		}
	})
}

// TestMismatchAcrossAlgorithms uses counts so different that the ranks select different algorithms,
// protocols and peers.
func TestMismatchAcrossAlgorithms(t *testing.T) {
	testenv.Long(t) // ranks that wait for different peers detect the mismatch only after a delay
	rnd := testenv.Rand(t)
	counts := []struct{ common, odd int }{
		{0, 1000}, {1000, 0}, {0, 1 << 20}, {1 << 20, 0}, {1, 20_000}, {20_000, 1}, {1 << 20, 3000}, {3000, 1 << 20},
	}

	for name, configure := range sorted(topologies()) {
		for _, count := range testenv.Sample(rnd, 1, counts) {
			ranks := pick(rnd, 4, 5, 8)
			oddRank := rnd.IntN(ranks)
			t.Run(fmt.Sprintf("%s/P=%d/%d but %d on rank %d", name, ranks, count.common, count.odd, oddRank), func(t *testing.T) {
				t.Parallel()
				errs := runRanks(t, configure(ranks, allreduce.Config{}), func(ctx context.Context, g *allreduce.Group) error {
					n := count.common
					if g.Rank() == oddRank {
						n = count.odd
					}

					err := allreduce.AllReduce(ctx, g, make([]float32, n), reduce.Sum)
					if err == nil && n == 0 { // an empty result does not depend on the peer that disagrees
						return g.Barrier(ctx)
					}
					return err
				})

				for rank, err := range errs {
					assert.ErrorIs(t, err, allreduce.ErrMismatch, "rank %d", rank)
				}
			})
		}
	}
}
