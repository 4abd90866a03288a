package health

import (
	"context"
	"math/bits"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
)

// Suppose that rank 5 crashes, and rank 1 notices. Rank 1 then closes its own connections, and its process may
// exit. Unless the peers of rank 1 know the real cause by then, they would blame rank 1. The store cannot
// guarantee that they do: it may be down, unreachable for one rank, or embedded in a rank that exits. Each rank
// therefore relays the first failure that it learns of directly to a few others, before its own operations
// return the error. Passing the failure along the ring of a collective would not do, because it would stop at
// the first rank that is outside a collective.

// maxRelayedText limits the text of a relayed error. Even if all of it has to be escaped, it then fits in a request
// of the control channel.
const maxRelayedText = 4 << 10

// shortened returns n with at most maxRelayedText bytes of text.
func shortened(n membership.Relayed) membership.Relayed {
	if len(n.Detail) > maxRelayedText {
		e := decodeCause([]byte(n.Detail))
		e.Err = truncated(e.Err, maxRelayedText)
		n.Detail = string(encodeCause(e))
	}
	return n
}

// relayTargets returns the ranks to which self relays a failure: those at distances 1, 2, 4 and so on in
// both directions. This is the binomial graph that ULFM uses to revoke a communicator (Bouteiller, Bosilca and
// Dongarra, "Plan B: Interruption of Ongoing MPI Operations to Support Failure Recovery", EuroMPI 2015). A
// notice reaches every rank within log2(size) hops, and on several paths.
//
// If self runs the embedded store (hostsStore), the targets are all other ranks. When self exits, every rank
// notices at once that the store has ended, and would blame self unless it already knew the cause.
func relayTargets(self, size int, hostsStore bool) []int {
	var neighbors, others []int
	for offset := 1; offset < size; offset++ {
		rank := (self + offset) % size
		distance := min(offset, size-offset)
		if bits.OnesCount(uint(distance)) == 1 {
			neighbors = append(neighbors, rank)
		} else if hostsStore {
			others = append(others, rank)
		}
	}
	return append(neighbors, others...) // the neighbors come first, in case there is no time for the others
}

const (
	// maxConcurrentNotices limits the connections that a rank opens at a time.
	maxConcurrentNotices = 64

	// A rank waits for its targets to confirm a notice, but some may be frozen or unreachable. The wait is
	// short if the store is likely to tell them anyway.
	shortRelayWait     = 100 * time.Millisecond
	longRelayWait      = 250 * time.Millisecond
	relayWaitPerTarget = time.Millisecond // for a TLS handshake
)

// A relay holds the first failure that this rank has learned of, and the goroutines that pass it on.
type relay struct {
	self, size int
	timeout    time.Duration // of send
	hostsStore func() bool
	send       func(ctx context.Context, rank int, n membership.Relayed) error

	ctx    context.Context // canceled by close
	cancel context.CancelFunc
	tasks  sync.WaitGroup

	mu    sync.Mutex // also orders the start of tasks before close
	first *relayed   // nil until there is a failure
}

// relayed is a failure that is being passed on. Its fields are constant.
type relayed struct {
	err       *errs.RankError
	confirmed context.Context // done when the targets have it, or the rank need not wait any longer
}

func (r *relay) init() { r.ctx, r.cancel = context.WithCancel(context.Background()) }

// close ends the goroutines. No more are started afterward.
func (r *relay) close() {
	r.mu.Lock()
	r.cancel()
	r.mu.Unlock()
	r.tasks.Wait()
}

// start begins to pass the failure n on to the relay targets, unless an earlier failure is being passed on. e
// is this rank's error for n. start returns the first failure. If n is the first and the function then is not
// nil, start also calls then on a new goroutine.
func (r *relay) start(n membership.Relayed, e *errs.RankError, then func()) *relayed {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.first != nil {
		return r.first
	}

	hostsStore := r.hostsStore()
	targets := relayTargets(r.self, r.size, hostsStore)
	wait := longRelayWait
	if n.Recorded && !hostsStore {
		wait = shortRelayWait
	}
	wait += time.Duration(len(targets)) * relayWaitPerTarget

	confirmed, confirm := context.WithTimeout(r.ctx, wait)
	r.first = &relayed{err: e, confirmed: confirmed}

	if closed := r.ctx.Err() != nil; closed {
		confirm()
		return r.first
	}
	r.tasks.Go(func() {
		defer confirm()
		r.sendNotices(n, targets)
	})
	if then != nil {
		r.tasks.Go(then)
	}
	return r.first
}

// sendNotices sends n to targets. It does not wait for the rank that n blames, which is unlikely to answer.
func (r *relay) sendNotices(n membership.Relayed, targets []int) {
	n = shortened(n)
	send := func(rank int) {
		ctx, cancel := context.WithTimeout(r.ctx, r.timeout)
		defer cancel()
		_ = r.send(ctx, rank, n) // the rank has failed already, or hears from another one
	}

	var awaited sync.WaitGroup
	permits := make(chan struct{}, maxConcurrentNotices)
	for _, rank := range targets {
		if rank == n.Rank {
			r.tasks.Go(func() { send(rank) })
			continue
		}
		permits <- struct{}{}
		awaited.Go(func() {
			send(rank)
			<-permits
		})
	}
	awaited.Wait()
}
