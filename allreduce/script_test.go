package allreduce_test

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// A short call within a host is not validated like other calls, but only recognized as valid. This test checks that it accepts
// nothing that Prepare, which validates in full, rejects.
func TestShortCallsAcceptOnlyValidArguments(t *testing.T) {
	const ranks = 3
	leak.Check(t)
	seed := testenv.Rand(t).Uint64()

	requireNoErrors(t, runGroup(t, ranks, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		rnd := rand.New(rand.NewPCG(seed, uint64(g.Rank())))
		memory := mem.Of(make([]int32, 32))

		valid := 0
		for range 20000 {
			r := drawSmallRequest(rnd, memory, ranks)
			p, want := g.Prepare(r)
			if want == nil {
				valid++
				assert.NoError(t, p.Close())
				continue
			}

			_, err := g.Start(ctx, r)
			if !assert.EqualError(t, err, want.Error(), "%+v", r) || !assert.ErrorIs(t, g.Do(ctx, r), allreduce.ErrInvalid, "%+v", r) {
				return nil
			}
		}

		assert.Greater(t, valid, 200, "too few requests come close to a valid one")
		return g.Barrier(ctx)
	}))
}

// drawSmallRequest returns a collective on parts of memory, which has 128 bytes. Its arguments come from so few values that
// they often fit together, or nearly do.
func drawSmallRequest(rnd *rand.Rand, memory mem.Memory, ranks int) allreduce.Request {
	buffer := func() mem.Memory {
		lengths := []int{0, 2, 4, 6, 8, 12, 12, 24}
		offsets := []int{0, 4, 8, 64}
		return memory.Slice(offsets[rnd.IntN(len(offsets))], lengths[rnd.IntN(len(lengths))])
	}
	counts := func() []int {
		if rnd.IntN(3) > 0 {
			return nil
		}
		list := slices.Repeat([]int{1}, ranks+1)[:ranks+rnd.IntN(5)/4]
		list[rnd.IntN(ranks)] = rnd.IntN(4) - 1
		return list
	}

	return allreduce.Request{
		Collective: allreduce.Collective(rnd.IntN(11)),
		Type:       reduce.Int32,
		Op:         []reduce.Op{reduce.Sum, reduce.Sum, reduce.Sum.Prescale(2), {}}[rnd.IntN(4)],
		Root:       rnd.IntN(ranks+2) - 1,
		Dst:        buffer(),
		Src:        buffer(),
		Counts:     counts(),
		RecvCounts: counts(),
	}
}

// The root of a started Broadcast has sent everything, and has nothing to receive, when its context ends. Another call then polls it.
func TestPollOfExpiredCallWithoutReceives(t *testing.T) {
	leak.Check(t)
	runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() != 0 {
			<-g.Done()
			return nil
		}

		x := []int32{1}
		callCtx, cancel := context.WithCancel(ctx)
		w, err := g.Start(callCtx, allreduce.BroadcastRequest(x, x, 0))
		cancel()
		if assert.NoError(t, err) {
			_, _, _ = g.TryProbe(1, 0)          // may report the abort already
			if err := w.Wait(ctx); err != nil { // the worker may have completed it before the cancellation
				assert.ErrorIs(t, err, context.Canceled)
			}
		}
		g.Abort(context.Canceled)
		return nil
	})
}

// A blocking call whose context is done must not take effect, even if it could overlap with the started call before it.
func TestQueuedCallWithDoneContextFails(t *testing.T) {
	leak.Check(t)
	runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() != 0 {
			<-g.Done()
			return nil
		}

		x, y := []int32{1}, []int32{2}
		_, err := g.Start(ctx, allreduce.BroadcastRequest(x, x, 0))
		assert.NoError(t, err)

		canceled, cancel := context.WithCancel(ctx)
		cancel()
		assert.ErrorIs(t, allreduce.Broadcast(canceled, g, y, 0), context.Canceled)
		g.Abort(context.Canceled)
		return nil
	})
}

// A short call remembers that its buffers were allocated. That must not outlast a Free.
func TestRepeatedShortCallSeesFree(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		var bufs [3][]int32 // the last keeps the slab mapped
		for i := range bufs {
			var err error
			if bufs[i], err = allreduce.Alloc[int32](g, 4); err != nil {
				return err
			}
		}

		assert.NoError(t, allreduce.Free(g, bufs[0]))
		assert.NoError(t, allreduce.AllReduce(ctx, g, bufs[1], reduce.Sum))
		assert.NoError(t, allreduce.Free(g, bufs[1]))
		assert.ErrorContains(t, allreduce.AllReduce(ctx, g, bufs[1], reduce.Sum), "buffer has been freed")
		return allreduce.Free(g, bufs[2])
	}))
}

// The root starts more Broadcasts than it has blocks to stage them in, before the other rank begins.
func TestStartedScriptsWaitForBlocksInOrder(t *testing.T) {
	const calls, count = 100, 4 << 10
	leak.Check(t)
	started := make(chan struct{})

	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() != 0 {
			<-started
		}

		var bufs [calls][]int32
		var works [calls]*allreduce.Work
		for i := range calls {
			bufs[i] = slices.Repeat([]int32{int32(i + calls*g.Rank())}, count)
			var err error
			works[i], err = g.Start(ctx, allreduce.BroadcastRequest(bufs[i], bufs[i], 0))
			assert.NoError(t, err)
		}
		if g.Rank() == 0 {
			close(started)
		}

		for i, w := range works {
			if err := w.Wait(ctx); err != nil {
				return err
			}
			assert.Equal(t, slices.Repeat([]int32{int32(i)}, count), bufs[i], "call %d", i)
		}
		return nil
	}))
}
