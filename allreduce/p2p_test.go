package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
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
		assert.ErrorIs(t, allreduce.Send(ctx, g, x, -1), allreduce.ErrInvalid)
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
		assert.NoError(t, allreduce.Send(ctx, g, []int{0}, 0)) // a buffered message must not attract the blame
		err := allreduce.Recv(ctx, g, make([]float32, 10), 1)
		assert.ErrorIs(t, err, allreduce.ErrTimeout)
		assert.ErrorContains(t, err, "rank 1")
		return nil
	}) {
		assert.NoError(t, err)
	}
}

// TestP2PIsIndependent checks patterns that deadlock if sends, receives and collectives wait for each
// other.
func TestP2PIsIndependent(t *testing.T) {
	leak.Check(t)
	all := launchers()
	all["verbs"] = launchOverVerbs
	for name, launch := range sorted(all) {
		t.Run(name, func(t *testing.T) {
			requireNoErrors(t, launch(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
				me, peer := g.Rank(), 1-g.Rank()
				for _, n := range []int{0, 1, 257, 1_100_000} {
					data, in := [][]float32{reducetest.Noise(0, n), reducetest.Noise(1, n)}, make([]float32, n)
					check := func(pattern string, from int, errs ...error) {
						assert.NoError(t, errors.Join(errs...), "%s: %s of %d", name, pattern, n)
						assert.True(t, reducetest.SameBits(in, data[from]), "%s: %s of %d", name, pattern, n)
						clear(in)
					}
					w, err := g.Start(ctx, allreduce.RecvRequest(in, peer))
					if err != nil {
						return err
					}
					check("started receive", peer, allreduce.Send(ctx, g, data[me], peer), w.Wait(ctx))
					if w, err = g.Start(ctx, allreduce.SendRequest(data[me], peer)); err != nil {
						return err
					}
					if me == 0 { // only the background goroutine can send the message
						check("started send", peer, g.Barrier(ctx), allreduce.Recv(ctx, g, in, peer))
					} else {
						check("started send", peer, allreduce.Recv(ctx, g, in, peer), g.Barrier(ctx))
					}
					<-w.Done()
					received := make(chan error)
					go func() { received <- allreduce.Recv(ctx, g, in, peer) }()
					check("concurrent receive", peer, g.Barrier(ctx), allreduce.Send(ctx, g, data[me], peer), <-received)
					check("send to self", me, allreduce.Send(ctx, g, data[me], me), allreduce.Recv(ctx, g, in, me))
				}
				return nil
			}))
		})
	}
}

func TestP2PAllocations(t *testing.T) {
	const runs = 50
	for name, driver := range sorted(drivers()) {
		requireNoErrors(t, runGroup(t, 2, using(driver()), func(ctx context.Context, g *allreduce.Group) (err error) {
			x, y := make([]byte, 64), make([]byte, 64<<10)
			if g.Rank() == 1 {
				for range 1 + runs {
					err = errors.Join(err, allreduce.Recv(ctx, g, x, 0), allreduce.Send(ctx, g, y, 0))
				}
				for range 1 + runs {
					err = errors.Join(err, allreduce.Recv(ctx, g, y, 0), allreduce.Send(ctx, g, x, 0))
				}
				return errors.Join(err, allreduce.Recv(ctx, g, x, 0))
			}
			assert.Zero(t, testing.AllocsPerRun(runs, func() {
				err = errors.Join(err, allreduce.Send(ctx, g, x, 1), allreduce.Recv(ctx, g, y, 1))
			}), name)
			p, prepareErr := g.Prepare(allreduce.Batch(allreduce.SendRequest(y, 1), allreduce.RecvRequest(x, 1)))
			if prepareErr != nil {
				return prepareErr
			}
			assert.Zero(t, testing.AllocsPerRun(runs, func() {
				w, startErr := p.Start(ctx)
				if err = errors.Join(err, startErr); err == nil {
					err = w.Wait(ctx)
				}
			}), name)
			return errors.Join(err, allreduce.Send(ctx, g, x, 1))
		}))
	}
}

// TestP2PPeerLeaves checks that a peer that leaves is named, whichever rank dials and whether or not
// they are connected.
func TestP2PPeerLeaves(t *testing.T) {
	leak.Check(t)
	for name, driver := range sorted(drivers()) {
		for i := range 4 {
			leaver, connected := i%2, i >= 2
			requireNoErrors(t, runGroup(t, 2, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
				x, peer := make([]byte, 1<<20), 1-g.Rank()
				if connected {
					assert.NoError(t, g.Do(ctx, allreduce.Batch(allreduce.SendRequest(x[:1], peer), allreduce.RecvRequest(x[1:2], peer))))
				}
				if g.Rank() == leaver {
					return errors.Join(g.Barrier(ctx), g.Close())
				}
				assert.NoError(t, g.Barrier(ctx))
				var e *allreduce.RankError
				if err := allreduce.Recv(ctx, g, x, peer); assert.ErrorAs(t, err, &e, name) {
					assert.ErrorIs(t, err, allreduce.ErrPeerLeft, name)
					assert.Equal(t, leaver, e.Rank, name)
				}
				clear(x)
				return nil
			}))
		}
	}
}

// TestP2PWithinHost checks that ranks of one host do not use the network, which drops their message.
func TestP2PWithinHost(t *testing.T) {
	leak.Check(t)
	const n = 5000
	network := withFaults(faultyDriver{drop: func(_, bytes int) bool { return bytes == n }})
	requireNoErrors(t, runOnHosts(t, []int{2, 2}, using(network...), func(ctx context.Context, g *allreduce.Group) error {
		x, peer := make([]byte, 2*n), g.Rank()^1
		return g.Do(ctx, allreduce.Batch(allreduce.SendRequest(x[:n], peer), allreduce.RecvRequest(x[n:], peer)))
	}))
}

// TestP2POnTwoTransports passes a message around a ring whose ranks wait for a local and a remote peer
// at once. A rank then leaves during such a wait.
func TestP2POnTwoTransports(t *testing.T) {
	leak.Check(t)
	for _, name := range []string{"even hosts", "uneven hosts with pinning"} {
		var finished sync.WaitGroup
		finished.Add(4)
		requireNoErrors(t, runRanks(t, topologies()[name](4, allreduce.Config{}), func(ctx context.Context, g *allreduce.Group) error {
			me, next, previous := g.Rank(), (g.Rank()+1)%4, (g.Rank()+3)%4
			unmatched, err := g.Start(ctx, allreduce.RecvRequest([]int{0}, next))
			for _, n := range []int{1, 300, 300_000} {
				want, x := reducetest.Noise(0, n), make([]float32, n)
				if me == 0 {
					time.Sleep(5 * time.Millisecond) //nolint:forbidigo // the delay lets the waiting peer go to sleep
					err = errors.Join(err, allreduce.Send(ctx, g, want, next), allreduce.Recv(ctx, g, x, previous))
				} else {
					err = errors.Join(err, allreduce.Recv(ctx, g, x, previous), allreduce.Send(ctx, g, x, next))
				}
				assert.True(t, reducetest.SameBits(x, want), name)
			}
			finished.Done()
			if finished.Wait(); err != nil || me == 0 {
				return err
			}
			assert.ErrorContains(t, allreduce.Recv(ctx, g, []int{0}, previous), "rank 0", name)
			assert.ErrorContains(t, unmatched.Wait(ctx), "rank 0", name)
			return nil
		}))
	}
}

// killableDriver records the latest transport of rank 1.
type killableDriver struct {
	transport.Driver
	latest interface{ Kill() }
}

func (d *killableDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	if id.Rank == 1 {
		d.latest, _ = tr.(interface{ Kill() })
	}
	return tr, err
}

// TestP2PPeerDies checks that a crash in the middle of a message fails all pending operations.
func TestP2PPeerDies(t *testing.T) {
	leak.Check(t)
	for _, name := range []string{"inproc", "shm", "tcp"} {
		d, done := &killableDriver{Driver: drivers()[name]()}, make(chan struct{})
		requireNoErrors(t, runGroup(t, 2, using(d), func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == 1 {
				err := errors.Join(allreduce.Recv(ctx, g, []int{0}, 0), g.Barrier(ctx))
				d.latest.Kill()
				<-done
				return err
			}
			defer close(done)
			assert.NoError(t, allreduce.Send(ctx, g, []int{0}, 1))
			x := make([]byte, 32<<20)
			w, err := g.Start(ctx, allreduce.SendRequest(x, 1))
			if err != nil {
				return err
			}
			_ = g.Barrier(ctx) // may already report the crash
			for _, err := range []error{allreduce.Recv(ctx, g, []int{0}, 1), w.Wait(ctx)} {
				if e := (*allreduce.RankError)(nil); assert.ErrorAs(t, err, &e, name) {
					assert.ErrorIs(t, err, transport.ErrPeerLost, name)
					assert.Equal(t, 1, e.Rank, name)
				}
			}
			clear(x)
			return nil
		}))
	}
}

// TestP2PMismatchWhenConnected checks a small message that has already arrived, which bypasses the queues.
func TestP2PMismatchWhenConnected(t *testing.T) {
	leak.Check(t)
	for name, driver := range sorted(drivers()) {
		for _, err := range runGroup(t, 2, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
			x := make([]float32, 8)
			if g.Rank() == 0 {
				assert.NoError(t, errors.Join(allreduce.Send(ctx, g, x, 1), allreduce.Send(ctx, g, x, 1)))
				_, err := g.Start(ctx, allreduce.SendRequest(x[:7], 1))
				return errors.Join(err, g.Barrier(ctx), g.Barrier(ctx))
			}
			assert.NoError(t, errors.Join(allreduce.Recv(ctx, g, x, 0), allreduce.Recv(ctx, g, x, 0), g.Barrier(ctx)))
			return allreduce.Recv(ctx, g, x, 0)
		}) {
			assert.ErrorContains(t, err, "send/recv #3 of 7 float32 from rank 0", name)
		}
	}
}
