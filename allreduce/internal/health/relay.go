package health

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/bits"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/transport"
)

// A rank that has failed closes its connections, and its process may exit. Its peers would blame it, unless
// they know the cause by then. The store cannot guarantee that: it may be down, unreachable for one rank, or
// embedded in a rank that exits. Each rank therefore relays the first failure that it learns of to a few
// others, before its own operations return the error (ADR 59).

// A notice tells a peer of the group's first failure.
type notice struct {
	Abort    membership.Abort
	Recorded bool // the store has it
}

// maxRelayedText limits the text of an error in a notice. Even if all of it has to be escaped twice, it then
// fits in transport.MaxNotice.
const maxRelayedText = 4 << 10

func (n notice) encode() []byte {
	if len(n.Abort.Detail) > maxRelayedText {
		e := decodeCause([]byte(n.Abort.Detail))
		e.Err = truncated(e.Err, maxRelayedText)
		n.Abort.Detail = string(encodeCause(e))
	}
	b, _ := json.Marshal(n) // cannot fail: strings, numbers and booleans only
	return b
}

// decodeNotice decodes a notice about a group with the given number of ranks.
func decodeNotice(b []byte, size int) (notice, error) {
	var n notice
	if err := json.Unmarshal(b, &n); err != nil {
		return notice{}, err
	}
	for _, rank := range []int{n.Abort.Rank, n.Abort.Reporter} {
		if rank < -1 || rank >= size {
			return notice{}, fmt.Errorf("it names rank %d, but the group has %d ranks", rank, size)
		}
	}
	return n, nil
}

// relayTargets returns the ranks to which self relays a failure: those at distances 1, 2, 4 and so on in
// both directions. This is the binomial graph that ULFM uses to revoke a communicator (Bouteiller, Bosilca and
// Dongarra, "Plan B: Interruption of Ongoing MPI Operations to Support Failure Recovery", EuroMPI 2015). A
// notice reaches every rank within log2(size) hops, and on several paths.
//
// Every rank notices at once when the embedded store ends, so its host tells all of them itself.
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

// close ends the goroutines. No more are started afterward.
func (r *relay) close() {
	r.mu.Lock()
	r.cancel()
	r.mu.Unlock()
	r.tasks.Wait()
}

// startRelay begins to pass n on, unless there is an earlier failure. e is this rank's error for n. It returns
// the first failure. If that is n, it also runs then, which may be nil, in the background.
func (m *Monitor) startRelay(n notice, e *errs.RankError, then func()) *relayed {
	r := &m.relay
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.first != nil {
		return r.first
	}

	hostsStore := m.gen.Members[m.gen.Self].HostsStore
	targets := relayTargets(m.gen.Self, len(m.gen.Members), hostsStore)
	wait := longRelayWait
	if n.Recorded && !hostsStore {
		wait = shortRelayWait
	}
	wait += time.Duration(len(targets)) * relayWaitPerTarget

	confirmed, confirm := context.WithTimeout(r.ctx, wait)
	r.first = &relayed{err: e, confirmed: confirmed}

	plane := m.plane.Load()
	if plane == nil || r.ctx.Err() != nil { // connecting or closed
		confirm()
		return r.first
	}
	r.tasks.Go(func() {
		defer confirm()
		m.sendNotices(*plane, n, targets)
	})
	if then != nil {
		r.tasks.Go(then)
	}
	return r.first
}

// sendNotices sends n to targets. It does not wait for the rank that n blames, which is unlikely to answer.
func (m *Monitor) sendNotices(plane DataPlane, n notice, targets []int) {
	encoded := n.encode()
	send := func(rank int) {
		ctx, cancel := context.WithTimeout(m.relay.ctx, m.cfg.PeerTimeout)
		defer cancel()
		_ = plane.SendNotice(ctx, rank, encoded) // the rank has failed already, or hears from another one
	}

	var awaited sync.WaitGroup
	slots := make(chan struct{}, maxConcurrentNotices)
	for _, rank := range targets {
		if rank == n.Abort.Rank {
			m.relay.tasks.Go(func() { send(rank) })
			continue
		}
		slots <- struct{}{}
		awaited.Go(func() {
			send(rank)
			<-slots
		})
	}
	awaited.Wait()
}

// relayAndStop stops the monitor with the first failure that this rank has learned of, once that has been
// passed on. If there is no earlier one, that is n, for which this rank's error is e. It returns the monitor's
// error.
func (m *Monitor) relayAndStop(n notice, e *errs.RankError) error {
	if m.stopped() {
		return m.setError(e)
	}

	first := m.startRelay(n, e, nil)
	<-first.confirmed.Done()
	if n.Recorded { // the store decides which failure was first
		return m.setError(e)
	}

	// The store may have answered meanwhile.
	if state := m.gen.State(); state.Abort != nil {
		return m.setError(m.abortError(state.Abort))
	}
	return m.setError(first.err)
}

// HandleNotice aborts the group because of a notice from a peer's [DataPlane.SendNotice]. It does not block.
// When it returns, the rank will not blame that peer.
func (m *Monitor) HandleNotice(encoded []byte) {
	if m.stopped() {
		return
	}
	n, err := decodeNotice(encoded, len(m.gen.Members))
	if err != nil {
		m.log.Warn("ignoring a malformed failure notice from a peer", "cause", err)
		return
	}

	if !n.Recorded { // the sender may be the only rank that cannot reach the store
		m.gen.Abort(n.Abort)
	}
	e := m.abortError(&n.Abort)
	m.startRelay(n, e, func() {
		if state := m.gen.State(); state.StoreErr == nil && m.gen.Store().Connected() {
			m.AwaitAbort(PublishTimeout)
		}
		m.relayAndStop(n, e)
	})
}

// mayHaveAborted reports whether e blames a peer for what a healthy rank also does after an abort: it closes
// its connections, or exits.
func (m *Monitor) mayHaveAborted(state *membership.State, e *errs.RankError) bool {
	blamesPeer := e.Rank >= 0 && e.Rank != m.gen.Self
	disappeared := errors.Is(e, transport.ErrPeerLost) || errors.Is(e, errs.ErrPeerLeft)
	return blamesPeer && disappeared && !hasLeft(state, e.Rank)
}
