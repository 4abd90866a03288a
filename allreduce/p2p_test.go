package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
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
)

// TestBatch sends three messages between every pair of ranks, with each rank ordering its batch
// differently.
func TestBatch(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	rnd := testenv.Rand(t)
	for name, driver := range sorted(drivers()) {
		for range iterations(1, 3) {
			lengths := randomBatchLengths(rnd)
			seed := rnd.Uint64()
			requireNoErrors(t, runGroup(t, batchRanks, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
				if err := lengths.exchange(ctx, g, rankRand(seed, g.Rank())); err != nil {
					return fmt.Errorf("%s: %w", name, err)
				}
				return allreduce.AllReduce(ctx, g, make([]float32, 10), reduce.Sum)
			}))
		}
	}
}

const batchRanks, messagesPerPair = 4, 3

// batchLengths holds the lengths of the messages in TestBatch, by sender, receiver and message.
type batchLengths [batchRanks][batchRanks][messagesPerPair]int

func randomBatchLengths(rnd *rand.Rand) *batchLengths {
	var lengths batchLengths
	for from := range batchRanks {
		for to := range batchRanks {
			for k := range messagesPerPair {
				lengths[from][to][k] = pick(rnd, 0, 1, 1000, 300_000)
			}
		}
	}
	return &lengths
}

// message returns the kth message from one rank to another. No two messages have the same data.
func (l *batchLengths) message(from, to, k int) []float32 {
	return reducetest.Noise(100*from+10*to+k, l[from][to][k])
}

// exchange sends and receives all of this rank's messages in one batch. The order of the peers is random,
// but the messages of each pair stay in order, because that is how they are matched.
func (l *batchLengths) exchange(ctx context.Context, g *allreduce.Group, rnd *rand.Rand) error {
	me := g.Rank()
	var received [batchRanks][][]float32 // by sender and message
	var requests []allreduce.Request
	for k := range messagesPerPair {
		for _, peer := range rnd.Perm(batchRanks) {
			if peer == me {
				continue
			}
			in := make([]float32, l[peer][me][k])
			received[peer] = append(received[peer], in)
			requests = append(requests, exchangeRequest(in, l.message(me, peer, k), peer))
		}
	}

	if err := g.Do(ctx, allreduce.Batch(requests...)); err != nil {
		return err
	}

	for from, messages := range received {
		for k, got := range messages {
			if !reducetest.SameBits(got, l.message(from, me, k)) {
				return fmt.Errorf("message %d from rank %d has wrong data", k, from)
			}
		}
	}
	return nil
}

// TestSendAndRecv checks a message between two of three ranks, invalid arguments and a length
// mismatch.
func TestSendAndRecv(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		message := []int64{0, 1, 2, 3, 4}
		x := make([]int64, len(message))
		switch g.Rank() {
		case 0:
			assert.NoError(t, allreduce.Send(ctx, g, message, 2))
		case 2:
			assert.NoError(t, startAndWait(ctx, g, allreduce.RecvRequest(x, 0)))
			assert.Equal(t, message, x)
		}

		next, _ := ringNeighbors(g)
		assert.ErrorIs(t, allreduce.Send(ctx, g, x, -1), allreduce.ErrInvalid, "negative peer")
		assert.ErrorIs(t, allreduce.Recv(ctx, g, x, 3), allreduce.ErrInvalid, "peer beyond the last rank")
		assert.ErrorIs(t, g.Do(ctx, exchangeRequest(x, x, next)), allreduce.ErrInvalid, "overlapping buffers")
		return g.Barrier(ctx)
	}))

	// A mismatch aborts its group, so it gets a new one.
	errs := runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 0 {
			_ = allreduce.Send(ctx, g, make([]float32, 7), 1) // may complete before the mismatch is detected
			return g.Barrier(ctx)
		}
		return allreduce.Recv(ctx, g, make([]float32, 8), 0)
	})
	for _, err := range errs {
		assert.ErrorContains(t, err, "rank 1 expected send/recv #1 of 8 float32 from rank 0, but got send/recv #1 of 7 float32 from rank 0")
		assert.ErrorContains(t, err, "they differ in the count")
	}
}

// TestBatchWithBlockedPeer checks that a batch makes progress with one peer while another is
// blocked, even if the connections do not exist yet. Rank 0 sends to both peers, but the blocked one
// receives only after the other has received and forwarded its message.
func TestBatchWithBlockedPeer(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	for name, driver := range drivers() {
		for _, forwarder := range []int{1, 2} {
			blocked := 3 - forwarder
			requireNoErrors(t, runGroup(t, 3, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
				ctx, cancel := context.WithTimeoutCause(ctx, testenv.TimeLimit(10*time.Second), errors.New(name))
				defer cancel()
				large := make([]float32, 100_000)
				small := make([]float32, 10)

				switch g.Rank() {
				case 0:
					batch := allreduce.Batch(allreduce.SendRequest(large, forwarder), allreduce.SendRequest(small, blocked))
					assert.NoError(t, g.Do(ctx, batch))
				case forwarder:
					assert.NoError(t, allreduce.Recv(ctx, g, large, 0))
					assert.NoError(t, allreduce.Send(ctx, g, large, blocked))
				case blocked:
					assert.NoError(t, allreduce.Recv(ctx, g, large, forwarder))
					assert.NoError(t, allreduce.Recv(ctx, g, small, 0))
				}
				return nil
			}))
		}
	}
}

// TestLargeBatch checks that the staging pool suffices for an exchange of unregistered buffers
// between 40 ranks, and for a collective afterward.
func TestLargeBatch(t *testing.T) {
	testenv.Costly(t)
	leak.Check(t)
	const ranks, n = 40, 50_000
	c := using(withPinning(inprocDriver()))

	requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
		x := reducetest.Noise(g.Rank(), n)
		received := map[int][]float32{} // by peer
		var requests []allreduce.Request
		for peer := range ranks {
			if peer != g.Rank() {
				received[peer] = make([]float32, n)
				requests = append(requests, exchangeRequest(received[peer], x, peer))
			}
		}
		if err := g.Do(ctx, allreduce.Batch(requests...)); err != nil {
			return err
		}

		for peer, got := range received {
			if !reducetest.SameBits(got, reducetest.Noise(peer, n)) {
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
		assert.NoError(t, g.Do(ctx, allreduce.Batch()))
		x := make([]float32, 10)
		if g.Rank() == 1 {
			return allreduce.Recv(ctx, g, x, 0)
		}

		neighbor, err := g.Alloc(4096) // keeps the slab mapped
		if err != nil {
			return err
		}
		defer neighbor.Close()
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
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		done := make(chan struct{})
		cfg.OpTimeout = opTimeout

		requireNoErrors(t, runGroup(t, 2, cfg, func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == 1 {
				<-done
				return nil
			}
			defer close(done)

			// This message to itself stays buffered, and must not attract the blame.
			assert.NoError(t, allreduce.Send(ctx, g, []int{0}, 0))

			start := time.Now()
			err := allreduce.Recv(ctx, g, make([]float32, 10), 1)
			assertTimedOutAfter(t, start, opTimeout)
			assert.ErrorIs(t, err, allreduce.ErrTimeout)
			assert.ErrorContains(t, err, "rank 1")
			return nil
		}))
	})
}

// TestP2PIsIndependent checks patterns that deadlock if sends, receives and collectives wait for each
// other.
func TestP2PIsIndependent(t *testing.T) {
	leak.Check(t)
	for name, launch := range sampleLaunchers(t, launchersWithVerbs()) {
		t.Run(name, func(t *testing.T) {
			requireNoErrors(t, launch(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
				for _, n := range []int{0, 1, 257, 1_100_000} {
					if err := checkIndependentPatterns(ctx, t, g, n); err != nil {
						return err
					}
				}
				return nil
			}))
		})
	}
}

// checkIndependentPatterns exchanges n elements between two ranks in each pattern.
func checkIndependentPatterns(ctx context.Context, t *testing.T, g *allreduce.Group, n int) error {
	me, peer := g.Rank(), 1-g.Rank()
	out := reducetest.Noise(me, n)
	in := make([]float32, n)
	checkReceived := func(pattern string, from int) {
		assert.True(t, reducetest.SameBits(in, reducetest.Noise(from, n)), "%s of %d", pattern, n)
		clear(in)
	}

	// Both ranks block in Send, so the started receives must progress meanwhile.
	work, err := g.Start(ctx, allreduce.RecvRequest(in, peer))
	if err != nil {
		return err
	}
	assert.NoError(t, allreduce.Send(ctx, g, out, peer))
	assert.NoError(t, work.Wait(ctx))
	checkReceived("started receive", peer)

	// Rank 0 blocks in a barrier that rank 1 enters only after it has received. Only rank 0's background
	// goroutine can send that message.
	work, err = g.Start(ctx, allreduce.SendRequest(out, peer))
	if err != nil {
		return err
	}
	if me == 0 {
		assert.NoError(t, g.Barrier(ctx))
		assert.NoError(t, allreduce.Recv(ctx, g, in, peer))
	} else {
		assert.NoError(t, allreduce.Recv(ctx, g, in, peer))
		assert.NoError(t, g.Barrier(ctx))
	}
	checkReceived("started send", peer)
	<-work.Done()

	// A goroutine that is blocked in Recv must hold up neither a collective nor a Send.
	received := make(chan error)
	go func() { received <- allreduce.Recv(ctx, g, in, peer) }()
	assert.NoError(t, g.Barrier(ctx))
	assert.NoError(t, allreduce.Send(ctx, g, out, peer))
	assert.NoError(t, <-received)
	checkReceived("concurrent receive", peer)

	// A Send to this rank must not wait for its Recv.
	assert.NoError(t, allreduce.Send(ctx, g, out, me))
	assert.NoError(t, allreduce.Recv(ctx, g, in, me))
	checkReceived("send to self", me)
	return nil
}

// TestP2PAllocations checks that round trips allocate nothing, with blocking calls and with a persistent
// batch. Rank 0 measures, which covers both ranks because they share the process.
func TestP2PAllocations(t *testing.T) {
	testenv.Long(t)
	const (
		warmUps = 100 // a new group finishes some handshakes in the background
		windows = 50
		runs    = 9
		calls   = warmUps + windows*(1+runs) // AllocsPerRun has one more warm-up
	)

	// The watchdog allocates whenever it finds a pending message, a few times per second. An allocation per
	// call appears in every window, so use the minimum.
	steadyAllocs := func(roundTrip func()) float64 {
		for range warmUps {
			roundTrip()
		}

		var counts [windows]float64
		for i := range counts {
			counts[i] = testing.AllocsPerRun(runs, roundTrip)
		}
		return slices.Min(counts[:])
	}

	for name, driver := range sorted(drivers()) {
		requireNoErrors(t, runQuietPair(t, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
			small := make([]byte, 64)
			large := make([]byte, 64<<10)
			check := func(err error) { // does not allocate on success
				if err != nil {
					t.Errorf("%s: rank %d: %v", name, g.Rank(), err)
				}
			}

			if g.Rank() == 1 {
				for range calls {
					check(allreduce.Recv(ctx, g, small, 0))
					check(allreduce.Send(ctx, g, large, 0))
				}
				for range calls {
					check(allreduce.Recv(ctx, g, large, 0))
					check(allreduce.Send(ctx, g, small, 0))
				}
				return allreduce.Recv(ctx, g, small, 0) // delays Close, which allocates, until rank 0 is done
			}

			allocs := steadyAllocs(func() {
				check(allreduce.Send(ctx, g, small, 1))
				check(allreduce.Recv(ctx, g, large, 1))
			})
			assert.Zero(t, allocs, "%s: blocking", name)

			p, err := g.Prepare(exchangeRequest(small, large, 1))
			if err != nil {
				return err
			}
			allocs = steadyAllocs(func() { check(startPersistentAndWait(ctx, p)) })
			assert.Zero(t, allocs, "%s: persistent", name)

			return allreduce.Send(ctx, g, small, 1)
		}))
	}
}

// TestP2PPeerLeaves checks that a peer that leaves is named, whichever rank dials and whether or not
// they are connected.
func TestP2PPeerLeaves(t *testing.T) {
	leak.Check(t)
	for name, driver := range sampleMap(testenv.Rand(t), 1, drivers()) {
		for _, connected := range []bool{false, true} {
			for leaver := range 2 {
				t.Run(fmt.Sprintf("%s/connected=%v/rank=%d", name, connected, leaver), func(t *testing.T) {
					checkP2PPeerLeaves(t, using(driver()), connected, leaver)
				})
			}
		}
	}
}

func checkP2PPeerLeaves(t *testing.T, c allreduce.Config, connected bool, leaver int) {
	requireNoErrors(t, runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
		peer := 1 - g.Rank()
		x := make([]byte, 1<<20)
		if connected {
			// The reply confirms the leaver's message. Otherwise the abort below could overtake the
			// confirmation, and Close would report the message as unconfirmed.
			calls := []allreduce.Request{allreduce.SendRequest(x[:1], peer), allreduce.RecvRequest(x[:1], peer)}
			if g.Rank() != leaver {
				slices.Reverse(calls)
			}
			for _, call := range calls {
				assert.NoError(t, g.Do(ctx, call))
			}
		}

		assert.NoError(t, g.Barrier(ctx))
		if g.Rank() == leaver {
			return g.Close()
		}

		err := allreduce.Recv(ctx, g, x, peer)
		assert.ErrorIs(t, err, allreduce.ErrPeerLeft)
		assertBlames(t, err, leaver)
		clear(x) // the race detector reports a transport that still uses x
		return nil
	}))
}

// TestP2PWithinHost checks that ranks of one host do not use the network, which drops their message.
func TestP2PWithinHost(t *testing.T) {
	leak.Check(t)
	const n = 5000
	network := withFaults(faultyDriver{drop: func(_, bytes int) bool { return bytes == n }})
	requireNoErrors(t, runOnHosts(t, []int{2, 2}, using(network...), func(ctx context.Context, g *allreduce.Group) error {
		neighbor := g.Rank() ^ 1 // on the same host
		return g.Do(ctx, exchangeRequest(make([]byte, n), make([]byte, n), neighbor))
	}))
}

// TestP2POnTwoTransports passes a message around a ring whose ranks wait for a local and a remote peer
// at once. A rank then leaves during such a wait.
func TestP2POnTwoTransports(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	const ranks = 4
	for _, name := range []string{"even hosts", "uneven hosts with pinning"} {
		configure := topologies()[name]
		var finished sync.WaitGroup
		finished.Add(ranks)

		requireNoErrors(t, runRanks(t, configure(ranks, allreduce.Config{}), func(ctx context.Context, g *allreduce.Group) error {
			// Nothing is ever sent backward, so this rank always waits for next as well.
			next, previous := ringNeighbors(g)
			unmatched, err := g.Start(ctx, allreduce.RecvRequest([]int{0}, next))
			for _, n := range []int{1, 300, 300_000} {
				assert.NoError(t, passAroundRing(ctx, g, n), name)
			}

			finished.Done()
			finished.Wait()
			if err != nil { // of Start; an earlier return would have left the other ranks waiting
				return err
			}
			if g.Rank() == 0 {
				return nil // leaves the group
			}

			// The ranks leave one after another.
			err = allreduce.Recv(ctx, g, []int{0}, previous)
			assert.ErrorIs(t, err, allreduce.ErrPeerLeft, name)
			assertBlames(t, err, previous, name)
			if next == 0 {
				assert.ErrorIs(t, unmatched.Wait(ctx), allreduce.ErrPeerLeft, name)
			}
			return nil
		}))
	}
}

// passAroundRing passes n elements from rank 0 through all other ranks and back.
func passAroundRing(ctx context.Context, g *allreduce.Group, n int) error {
	next, previous := ringNeighbors(g)
	want := reducetest.Noise(0, n)
	if g.Rank() == 0 {
		time.Sleep(5 * time.Millisecond) //nolint:forbidigo // the delay lets the waiting peer go to sleep
		if err := allreduce.Send(ctx, g, want, next); err != nil {
			return err
		}
	}

	x := make([]float32, n)
	if err := allreduce.Recv(ctx, g, x, previous); err != nil {
		return err
	}
	if g.Rank() != 0 {
		if err := allreduce.Send(ctx, g, x, next); err != nil {
			return err
		}
	}

	if !reducetest.SameBits(x, want) {
		return fmt.Errorf("%d elements: received wrong data", n)
	}
	return nil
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
	testenv.Long(t)
	leak.Check(t)
	for _, name := range []string{"inproc", "shm", "tcp"} {
		d := &killableDriver{Driver: driverNamed(name)}
		done := make(chan struct{})

		requireNoErrors(t, runGroup(t, 2, using(d), func(ctx context.Context, g *allreduce.Group) error {
			// Sends and receives have a transport of their own, which the first message opens.
			assert.NoError(t, sendFromRank0ToRank1(ctx, g, []int{0}), name)
			if g.Rank() == 1 {
				err := g.Barrier(ctx) // rank 0 has started its large message
				d.latest.Kill()
				<-done
				return err
			}

			defer close(done)
			x := make([]byte, 32<<20)
			work, err := g.Start(ctx, allreduce.SendRequest(x, 1))
			if err != nil {
				return err
			}
			_ = g.Barrier(ctx) // may already report the crash

			recvErr := allreduce.Recv(ctx, g, []int{0}, 1)
			sendErr := work.Wait(ctx)
			for _, err := range []error{recvErr, sendErr} {
				assert.ErrorIs(t, err, transport.ErrPeerLost, name)
				assertBlames(t, err, 1, name)
			}
			clear(x) // the race detector reports a transport that still uses x
			return nil
		}))
	}
}

// TestP2PMismatchWhenConnected checks a small message that has already arrived, which bypasses the queues.
func TestP2PMismatchWhenConnected(t *testing.T) {
	leak.Check(t)
	for name, driver := range sorted(drivers()) {
		errs := runGroup(t, 2, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
			x := make([]float32, 8)
			for range 2 { // messages #1 and #2 connect the ranks
				assert.NoError(t, sendFromRank0ToRank1(ctx, g, x))
			}

			// Rank 1 receives only after the barrier, when message #3 is already on its way.
			if g.Rank() == 1 {
				assert.NoError(t, g.Barrier(ctx))
				return allreduce.Recv(ctx, g, x, 0)
			}

			if _, err := g.Start(ctx, allreduce.SendRequest(x[:7], 1)); err != nil {
				return err
			}
			if err := g.Barrier(ctx); err != nil {
				return err
			}
			return g.Barrier(ctx) // waits for rank 1's error
		})

		for _, err := range errs {
			assert.ErrorContains(t, err, "send/recv #3 of 7 float32 from rank 0", name)
		}
	}
}

// A coordinator waits for any worker. One worker has finished, and the other waits for I/O while one of its
// goroutines listens to the coordinator.
func TestIdleRanksOnlyWarn(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		var log strings.Builder // the handler serializes its writes
		cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
		requireNoErrors(t, runGroup(t, 3, cfg, func(_ context.Context, g *allreduce.Group) error {
			ctx := t.Context()
			switch g.Rank() {
			case 0:
				assert.NoError(t, allreduce.Recv(ctx, g, []int{0}, allreduce.AnySource))
				return allreduce.Send(ctx, g, []int{0}, 2)
			case 1:
				return nil
			}

			stopped := make(chan error, 1)
			go func() { stopped <- allreduce.Recv(ctx, g, []int{0}, 0) }()
			<-time.After(10 * time.Minute)
			assert.NoError(t, allreduce.Send(ctx, g, []int{0}, 0))
			return <-stopped
		}))
		assert.Regexp(t, "waiting for any rank.*rank 1.* closed the group", log.String())
	})
}
