package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/reducetest"
	"github.com/ringo-ccl/ringo/internal/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// TestBatch sends three messages between every pair of ranks, with each rank ordering its batch
// differently.
func TestBatch(t *testing.T) {
	leak.Check(t)
	rnd := testenv.Rand(t)
	const ranks = 4
	for name, driver := range sorted(drivers()) {
		for range iterations(1, 3) {
			var lengths [ranks][ranks][3]int // by sender, receiver and message
			for i := range lengths {
				for j := range lengths[i] {
					for k := range lengths[i][j] {
						lengths[i][j][k] = []int{0, 1, 1000, 300_000}[rnd.IntN(4)]
					}
				}
			}
			seed := rnd.Uint64()
			requireNoErrors(t, runGroup(t, ranks, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
				me, rankRand := g.Rank(), rand.New(rand.NewPCG(seed, uint64(g.Rank())))
				var requests []allreduce.Request
				type arrival struct {
					x    []float32
					from int
					k    int
				}
				var received []arrival
				for k := range 3 {
					for _, peer := range rankRand.Perm(ranks) {
						if peer != me {
							in := make([]float32, lengths[peer][me][k])
							received = append(received, arrival{in, peer, k})
							out := reducetest.Noise(100*me+10*peer+k, lengths[me][peer][k])
							requests = append(requests, allreduce.SendRequest(out, peer), allreduce.RecvRequest(in, peer))
						}
					}
				}
				if err := g.Do(ctx, allreduce.Batch(requests...)); err != nil {
					return err
				}
				for _, a := range received {
					if !reducetest.SameBits(a.x, reducetest.Noise(100*a.from+10*me+a.k, len(a.x))) {
						return fmt.Errorf("%s: rank %d received wrong data from rank %d", name, me, a.from)
					}
				}
				return allreduce.AllReduce(ctx, g, make([]float32, 10), reduce.Sum)
			}))
		}
	}
}

// TestSendAndRecv checks a message between two of three ranks, invalid arguments and a length
// mismatch.
func TestSendAndRecv(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]int64, 5)
		switch g.Rank() {
		case 0:
			for i := range x {
				x[i] = int64(i)
			}
			if err := allreduce.Send(ctx, g, x, 2); err != nil {
				return err
			}
		case 2:
			work, err := g.Start(ctx, allreduce.RecvRequest(x, 0))
			if err != nil {
				return err
			}
			if err := work.Wait(ctx); err != nil || x[4] != 4 {
				return fmt.Errorf("%v, %w", x, err)
			}
		}
		assert.ErrorIs(t, allreduce.Send(ctx, g, x, g.Rank()), allreduce.ErrInvalid)
		assert.ErrorIs(t, allreduce.Recv(ctx, g, x, 3), allreduce.ErrInvalid)
		next := (g.Rank() + 1) % 3
		overlapping := allreduce.Batch(allreduce.SendRequest(x, next), allreduce.RecvRequest(x, next))
		assert.ErrorIs(t, g.Do(ctx, overlapping), allreduce.ErrInvalid)
		return g.Barrier(ctx)
	}))
	for _, err := range runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 0 {
			// may complete before the mismatch is detected
			_ = allreduce.Send(ctx, g, make([]float32, 7), 1)
			return g.Barrier(ctx)
		}
		return allreduce.Recv(ctx, g, make([]float32, 8), 0)
	}) {
		assert.ErrorContains(t, err, "send/recv #1 of 7 float32 from rank 0")
		assert.ErrorContains(t, err, "they differ in the count")
	}
}

// TestBatchWithBlockedPeer checks that a batch makes progress with one peer while another is
// blocked, even if the connections do not exist yet.
func TestBatchWithBlockedPeer(t *testing.T) {
	leak.Check(t)
	for name, driver := range drivers() {
		for _, first := range []int{1, 2} {
			requireNoErrors(t, runGroup(t, 3, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
				ctx, cancel := context.WithTimeoutCause(ctx, 10*time.Second, errors.New(name))
				defer cancel()
				x, y := make([]float32, 100_000), make([]float32, 10)
				switch g.Rank() {
				case 0:
					return g.Do(ctx, allreduce.Batch(allreduce.SendRequest(x, first), allreduce.SendRequest(y, 3-first)))
				case first:
					return errors.Join(allreduce.Recv(ctx, g, x, 0), allreduce.Send(ctx, g, x, 3-first))
				}
				return errors.Join(allreduce.Recv(ctx, g, x, first), allreduce.Recv(ctx, g, y, 0))
			}))
		}
	}
}

// TestLargeBatch checks that the staging pool suffices for an exchange of unregistered buffers
// between 40 ranks, and for a collective afterward.
func TestLargeBatch(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	const ranks, n = 40, 50_000
	d := &pinningDriver{Driver: inproc.NewNetwork(inproc.Config{}), maxRegion: 1 << 30}
	requireNoErrors(t, runGroup(t, ranks, using(d), func(ctx context.Context, g *allreduce.Group) error {
		x, in := reducetest.Noise(g.Rank(), n), make([][]float32, ranks)
		var requests []allreduce.Request
		for peer := range ranks {
			if peer != g.Rank() {
				in[peer] = make([]float32, n)
				requests = append(requests, allreduce.SendRequest(x, peer), allreduce.RecvRequest(in[peer], peer))
			}
		}
		if err := g.Do(ctx, allreduce.Batch(requests...)); err != nil {
			return err
		}
		for peer, y := range in {
			if y != nil && !reducetest.SameBits(y, reducetest.Noise(peer, n)) {
				return fmt.Errorf("rank %d received wrong data from rank %d", g.Rank(), peer)
			}
		}
		return allreduce.AllReduce(ctx, g, x, reduce.Sum)
	}))
}

// TestEmptyBatchAndFreedBuffer checks that neither an empty batch nor a send from freed memory
// aborts the group.
func TestEmptyBatchAndFreedBuffer(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]float32, 10)
		if err := g.Do(ctx, allreduce.Batch()); err != nil || g.Rank() == 1 {
			return errors.Join(err, allreduce.Recv(ctx, g, x, 0))
		}
		keep, err := g.Alloc(4096)
		if err != nil {
			return err
		}
		defer keep.Close()
		b, err := g.Alloc(4096)
		if err != nil {
			return err
		}
		freed := b.Memory()
		if err := b.Close(); err != nil {
			return err
		}
		assert.ErrorIs(t, allreduce.Send(ctx, g, freed.Bytes(), 1), allreduce.ErrInvalid)
		return allreduce.Send(ctx, g, x, 1)
	}))
}

// TestRecvTimeout checks that the timeout of a receive identifies the missing sender.
func TestRecvTimeout(t *testing.T) {
	leak.Check(t)
	done := make(chan struct{})
	cfg := allreduce.Config{OpTimeout: 200 * time.Millisecond}
	for _, err := range runGroup(t, 2, cfg, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 {
			<-done
			return nil
		}
		defer close(done)
		err := allreduce.Recv(ctx, g, make([]float32, 10), 1)
		assert.ErrorIs(t, err, allreduce.ErrTimeout)
		assert.ErrorContains(t, err, "rank 1")
		return nil
	}) {
		assert.NoError(t, err)
	}
}
