package allreduce_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

func TestCollectives(t *testing.T) {
	leak.Check(t)
	for name, driver := range drivers() {
		for _, ranks := range []int{1, 2, 3, 4} {
			t.Run(fmt.Sprintf("%s/P=%d", name, ranks), func(t *testing.T) {
				requireNoErrors(t, runGroup(t, ranks, using(driver()), checkBasicCollectives))
			})
		}
	}
}

// TestBroadcast checks every root, in place and out of place, and that src is not modified.
func TestBroadcast(t *testing.T) {
	const ranks = 3
	for name, driver := range drivers() {
		t.Run(name, func(t *testing.T) {
			requireNoErrors(t, runGroup(t, ranks, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
				for _, n := range []int{0, 1, 300, 70_000} {
					for root := range ranks {
						if err := checkBroadcast(ctx, g, n, root); err != nil {
							return fmt.Errorf("%d elements from rank %d: %w", n, root, err)
						}
					}
				}
				return nil
			}))
		})
	}
}

func checkBroadcast(ctx context.Context, g *allreduce.Group, n, root int) error {
	input := reducetest.Noise(g.Rank(), n)
	want := reducetest.Noise(root, n)

	x := slices.Clone(input)
	if err := allreduce.Broadcast(ctx, g, x, root); err != nil {
		return err
	}
	if !reducetest.SameBits(x, want) {
		return errors.New("wrong result in place")
	}

	src := slices.Clone(input)
	dst := make([]float32, n)
	if err := allreduce.BroadcastTo(ctx, g, dst, src, root); err != nil {
		return err
	}
	if !reducetest.SameBits(dst, want) {
		return errors.New("wrong result out of place")
	}
	if !reducetest.SameBits(src, input) {
		return errors.New("src was modified")
	}
	return nil
}

func TestAllGatherBytes(t *testing.T) {
	tests := map[string][][]byte{ // the values, by rank
		"one rank":          {[]byte("alone")},
		"one rank with nil": {nil},
		"all empty":         {nil, {}, nil},
		"some empty":        {nil, []byte("a"), {}, []byte("bcd")},
		"equal lengths":     {[]byte("ab"), []byte("cd")},
		"one long":          {[]byte("a"), bytes.Repeat([]byte("long"), 300_000), []byte("b")},
	}
	for name, want := range tests {
		t.Run(name, func(t *testing.T) {
			requireNoErrors(t, runGroup(t, len(want), allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
				data := slices.Clone(want[g.Rank()])
				got, err := allreduce.AllGatherBytes(ctx, g, data)
				if err != nil {
					return err
				}

				// Neither of these may change a result.
				clear(data)
				for _, value := range got {
					_ = append(value, '!')
				}
				assert.True(t, slices.EqualFunc(got, want, bytes.Equal), "rank %d has a wrong result", g.Rank())
				return nil
			}))
		})
	}
}

// TestBroadcastRootReturnsEarly checks that, with shared memory, the root of a small Broadcast can
// return and overwrite its buffer before the other ranks enter.
func TestBroadcastRootReturnsEarly(t *testing.T) {
	const root, n = 1, 100
	for _, name := range []string{"shm", "inproc"} {
		t.Run(name, func(t *testing.T) {
			rootDone := make(chan struct{})
			requireNoErrors(t, runGroup(t, 3, using(driverNamed(name)), func(ctx context.Context, g *allreduce.Group) error {
				if g.Rank() != root {
					select {
					case <-rootDone:
					case <-ctx.Done():
						return ctx.Err()
					}
				}

				x := reducetest.Noise(g.Rank(), n)
				if err := allreduce.Broadcast(ctx, g, x, root); err != nil {
					return err
				}
				if !reducetest.SameBits(x, reducetest.Noise(root, n)) {
					return errors.New("wrong elements")
				}

				if g.Rank() == root {
					clear(x)
					close(rootDone)
				}
				return g.Barrier(ctx)
			}))
		})
	}
}

// TestMultipleHosts checks the hierarchical algorithms on even and uneven hosts.
func TestMultipleHosts(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	for _, sizes := range testenv.Sample(testenv.Rand(t), 1, [][]int{{2, 1}, {1, 3}, {2, 2}, {3, 2, 1}}) {
		for _, algorithm := range []string{"auto", "hierarchical-ordered", "hierarchical"} {
			t.Run(fmt.Sprintf("%v/%s", sizes, algorithm), func(t *testing.T) {
				c := withAlgorithm(allreduce.Config{}, "allreduce:"+algorithm)
				ranks := total(sizes)
				lengths := largeSumLengths(ranks)

				var tolerance []float32
				if algorithm == "hierarchical" { // the only one that cannot reduce in rank order
					tolerance = reorderingTolerance(ranks, slices.Max(lengths))
				} else {
					c = inRankOrder(c)
				}

				requireNoErrors(t, runOnHosts(t, sizes, c, func(ctx context.Context, g *allreduce.Group) error {
					assert.Equal(t, "inproc+tcp", g.Info().Transport)
					assert.Contains(t, g.Info().Reason, "hosts")
					if err := checkBasicCollectives(ctx, g); err != nil {
						return err
					}
					return checkLargeSums(ctx, g, lengths, tolerance)
				}))
			})
		}
	}
}

// largeSumLengths returns the buffer lengths for checkLargeSums.
func largeSumLengths(ranks int) []int {
	slow := testenv.Race || ranks > 3
	if !testenv.Exhaustive() && slow {
		return []int{1, 1000, 300_000}
	}
	return []int{1, 1000, 300_000, 5_000_000}
}

// reorderingTolerance returns by how much two sums of the ranks' noise may differ in each of the first n
// elements, if they add in different orders. Each sum rounds ranks-1 times, by at most half an epsilon of
// a partial sum, and no partial sum exceeds the sum of the magnitudes. The factor ranks instead of
// ranks-1 leaves room for the errors of second order.
func reorderingTolerance(ranks, n int) []float32 {
	const epsilon = 0x1p-23 // the distance from 1 to the next float32
	tolerance := make([]float32, n)
	for rank := range ranks {
		for i, v := range reducetest.Noise(rank, n) {
			magnitude := float32(math.Abs(float64(v)))
			tolerance[i] += float32(ranks) * epsilon * magnitude
		}
	}
	return tolerance
}

// checkLargeSums sums noise of each length in ordinary and in shared memory; see compareSum for tolerance.
func checkLargeSums(ctx context.Context, g *allreduce.Group, lengths []int, tolerance []float32) error {
	for _, n := range lengths {
		want := reducetest.SumOfNoise(g.Size(), n)
		ordinary := make([]float32, n)
		shared, err := allreduce.Alloc[float32](g, n)
		if err != nil {
			return err
		}

		for _, x := range [][]float32{ordinary, shared} {
			copy(x, reducetest.Noise(g.Rank(), n))
			if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
				return err
			}
			if err := compareSum(x, want, tolerance); err != nil {
				return fmt.Errorf("%d elements: %w", n, err)
			}
		}

		if err := allreduce.Free(g, shared); err != nil {
			return err
		}
	}
	return nil
}

// compareSum compares got with want, the result of a serial loop. Element i may differ by tolerance[i].
// If tolerance is nil, the bits must be the same.
func compareSum(got, want, tolerance []float32) error {
	if tolerance == nil {
		if !reducetest.SameBits(got, want) {
			return errors.New("the sum differs from a serial loop")
		}
		return nil
	}

	for i := range got {
		within := math.Abs(float64(got[i]-want[i])) <= float64(tolerance[i]) // false for NaN
		if !within {
			return fmt.Errorf("element %d is %v, want %v ± %v", i, got[i], want[i], tolerance[i])
		}
	}
	return nil
}

// TestUnevenHosts runs a hierarchical AllReduce in which 2 ranks handle the chunks of 12.
func TestUnevenHosts(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	cfg := allreduce.Config{Tuning: allreduce.Tuning{Algorithm: "hierarchical-ordered", SubChunk: 64 << 10}}
	requireNoErrors(t, runOnHosts(t, []int{2, 12}, cfg, func(ctx context.Context, g *allreduce.Group) error {
		return allreduce.AllReduce(ctx, g, make([]float32, 4<<20), reduce.Sum)
	}))
}

// TestInvalidArguments checks that invalid calls return ErrInvalid and leave the group usable.
func TestInvalidArguments(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]float32, 10)
		for range 2 { // a rejected call must not be cached
			err := allreduce.AllReduce(ctx, g, x, reduce.And)
			assert.ErrorIs(t, err, allreduce.ErrInvalid, "And of float32")
		}

		peer := 1 - g.Rank()
		peersBlock := x[5*peer:][:5]
		opOnInt8 := reduce.Func("f", true, func(in, inout []int8) {})
		errs := map[string]error{
			"lengths":       allreduce.AllReduceTo(ctx, g, x, x[:5], reduce.Sum),
			"overlap":       allreduce.AllReduceTo(ctx, g, x[1:], x[:9], reduce.Sum),
			"blocks":        allreduce.ReduceScatter(ctx, g, x, x, reduce.Sum),
			"wrong block":   allreduce.ReduceScatter(ctx, g, peersBlock, x, reduce.Sum),
			"no operator":   allreduce.AllReduce(ctx, g, x, reduce.Op{}),
			"operator type": allreduce.AllReduce(ctx, g, x, opOnInt8),
		}
		for name, err := range errs {
			assert.ErrorIs(t, err, allreduce.ErrInvalid, name)
		}
		return g.Barrier(ctx)
	}))
}

// TestUnsupportedTypes checks that types with pointers are rejected everywhere, and that reductions
// reject types that they cannot handle. The group must stay usable.
func TestUnsupportedTypes(t *testing.T) {
	leak.Check(t)
	type nested struct {
		ID    int
		Items [2]struct{ Name string }
	}

	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		checkRejected[*int](t, g)
		checkRejected[unsafePointer](t, g)
		checkRejected[string](t, g)
		checkRejected[[]byte](t, g)
		checkRejected[map[int]int](t, g)
		checkRejected[chan int](t, g)
		checkRejected[func()](t, g)
		checkRejected[any](t, g)
		checkRejected[nested](t, g)

		err := allreduce.AllReduce(ctx, g, make([]rgb, 1), reduce.Sum)
		assert.ErrorIs(t, err, allreduce.ErrInvalid, "built-in operator on a struct")

		last := reduce.Func("last", false, func(in, inout []largeStruct) {})
		err = allreduce.AllReduce(ctx, g, make([]largeStruct, 1), last)
		assert.ErrorIs(t, err, allreduce.ErrInvalid, "large element")

		return g.Barrier(ctx)
	}))
}

// checkRejected checks that every call that takes elements returns an ErrInvalid that names T.
func checkRejected[T any](t *testing.T, g *allreduce.Group) {
	ctx := t.Context()
	x := make([]T, 2)
	peer := 1 - g.Rank()
	halfValid := allreduce.Batch(allreduce.SendRequest([]int{1}, peer), allreduce.RecvRequest(x, peer))

	errs := map[string]error{
		"Send":  allreduce.Send(ctx, g, x, peer),
		"Recv":  allreduce.Recv(ctx, g, x, peer),
		"Batch": g.Do(ctx, halfValid),
	}
	_, errs["Alloc"] = allreduce.Alloc[T](g, 2)
	_, errs["RegisterSlice"] = allreduce.RegisterSlice(g, x)
	_, errs["Start"] = g.Start(ctx, allreduce.BroadcastRequest(x, x, 0))
	_, errs["Prepare"] = g.Prepare(allreduce.BroadcastRequest(x, x, 0))
	last := reduce.Func("last", false, func(in, inout []T) {})
	for _, name := range collectiveNames {
		if name != "Barrier" {
			errs[name] = callCollective[T](ctx, g, name, callArgs{count: 2, op: last})
		}
	}

	for name, err := range errs {
		assert.ErrorIs(t, err, allreduce.ErrInvalid, "%s of %T", name, x)
		assert.ErrorContains(t, err, reflect.TypeFor[T]().String(), name)
	}
}
