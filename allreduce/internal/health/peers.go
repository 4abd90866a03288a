package health

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/transport"
)

// A detector is what a group reads of the failure detector of its process; see membership.Generation.
type detector interface {
	State() membership.State
	States(ctx context.Context) iter.Seq[membership.State]
	Check(awaited ...int)
	Excluded() []int
	Recovering() bool
	Resolve(ctx context.Context, rank int) membership.State
	AwaitStore(ctx context.Context, done func(*membership.State) bool) membership.State
}

// peers tells the detector which ranks the operations of a group are waiting for, and translates the states of
// those ranks into errors. It is safe for concurrent use.
type peers struct {
	blame    *blamer
	detector detector

	mu        sync.Mutex
	awaited   map[*context.CancelCauseFunc]int // the rank of each active call of Await
	overdueAt map[int]time.Time                // by rank; when an operation had last needed it for about the peer timeout
}

// Await returns a context that is canceled with a *errs.RankError if rank leaves the group. It is for a caller
// that has no connection to rank yet, and thus would not notice the departure otherwise. The context is not
// canceled while rank is merely closing, because it may still deliver messages.
func (p *peers) Await(ctx context.Context, rank int) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	p.mu.Lock()
	if p.awaited == nil {
		p.awaited = map[*context.CancelCauseFunc]int{}
	}
	p.awaited[&cancel] = rank
	p.mu.Unlock()

	// From now on, endWaits sees this wait. The rank may have left earlier, however.
	state := p.detector.State()
	if e := p.absence(&state, rank); e != nil {
		cancel(e)
	}

	return ctx, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.awaited, &cancel)
		cancel(nil)
	}
}

// AwaitClosing waits until rank has begun to close the group, has left it, or ctx is done.
func (p *peers) AwaitClosing(ctx context.Context, rank int) {
	ctx, cancel := p.Await(ctx, rank)
	defer cancel()

	for state := range p.detector.States(ctx) {
		if state.Peer(rank) == membership.Closing {
			return
		}
	}
}

// endWaits cancels the results of Await for the ranks that are absent in state.
func (p *peers) endWaits(state *membership.State) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for cancel, rank := range p.awaited {
		if e := p.absence(state, rank); e != nil {
			(*cancel)(e)
		}
	}
}

// absence returns the error for an operation that needs rank, if that has left or is gone.
func (p *peers) absence(state *membership.State, rank int) *errs.RankError {
	switch state.Peer(rank) {
	case membership.Left:
		return p.blame.Blame(rank, errLeft)
	case membership.Gone:
		return p.blame.Blame(rank, errGone)
	default:
		return nil
	}
}

// Absence checks whether rank has left the group, after a connection to it failed before its first use.
// If rank has announced its departure, the error wraps errs.ErrPeerLeft. If it may have either left or
// failed, as when the store is unavailable, the error also wraps transport.ErrPeerLost. Otherwise
// Absence returns nil.
func (p *peers) Absence(ctx context.Context, rank int) error {
	state := p.detector.Resolve(ctx, rank)
	if e := p.absence(&state, rank); e != nil {
		return e
	}
	if state.Storeless() && p.blame.impliedError(&state) == nil {
		return p.blame.Blame(rank, errGone)
	}
	return nil
}

// check asks the detector to probe the ranks that stalled operations are waiting for, and those of the active
// calls of Await. It is called at intervals. waited is how long the oldest operation has been stalled. ranks
// may include membership.AnyRank, which stands for all ranks and is ignored for a short wait.
func (p *peers) check(waited time.Duration, ranks ...int) {
	if waited <= membership.CappedTimeout(p.blame.peerTimeout)/10 { // a short wait does not justify the load
		ranks = slices.DeleteFunc(ranks, func(rank int) bool { return rank == membership.AnyRank })
	}

	p.mu.Lock()
	ranks = slices.AppendSeq(ranks, maps.Values(p.awaited))
	p.mu.Unlock()
	p.detector.Check(ranks...)
}

// need records that an operation cannot complete without rank, if the operation has been waiting for about the
// peer timeout or longer; see silence. rank is membership.AnyRank if the operation may need all ranks.
func (p *peers) need(rank int, waited time.Duration) {
	if timeout := p.blame.peerTimeout; waited < timeout-timeout/pollsPerTimeout {
		return
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.overdueAt == nil {
		p.overdueAt = map[int]time.Time{}
	}
	p.overdueAt[rank] = time.Now()
}

// silence returns an error if a rank has not answered pings for the peer timeout, and an operation has also
// needed that rank for about as long. Silence alone is no fault. While the store is unavailable, a rank cannot
// announce that it leaves, so a silent rank may have closed the group properly before its host was shut down.
func (p *peers) silence(state *membership.State) *errs.RankError {
	timeout := p.blame.peerTimeout
	p.mu.Lock()
	defer p.mu.Unlock()
	isOverdue := func(rank int) bool { return time.Since(p.overdueAt[rank]) <= 2*timeout/pollsPerTimeout }

	for _, f := range state.Findings {
		if f.State == membership.Silent && (isOverdue(f.Rank) || isOverdue(membership.AnyRank)) {
			return p.blame.Blame(f.Rank, silentFor(timeout))
		}
	}
	return nil
}

func silentFor(timeout time.Duration) error {
	return fmt.Errorf("%w: no response to pings for %v (RINGO_PEER_TIMEOUT)", transport.ErrPeerLost, timeout)
}

// disappearance returns an error for a rank that has left or failed without the store's knowledge, or nil.
func (p *peers) disappearance(state *membership.State) *errs.RankError {
	if state.Relayed != nil || p.blame.impliedError(state) != nil { // the monitor is about to stop with the cause
		return nil
	}

	for _, f := range state.Findings {
		switch f.State {
		case membership.Gone:
			return p.blame.processError(f.Rank, errGone)
		case membership.Silent:
			return p.blame.processError(f.Rank, silentFor(p.blame.peerTimeout))
		default:
		}
	}
	return nil
}

// explain looks for a departure that has caused the failure of a connection to rank, and returns nil if it finds none.
//
// peerClosed says that the peer has closed the connection deliberately. If it has not left the group, it must
// have aborted the group, and its error is on the way. explain then keeps waiting until either a departure
// shows or that error arrives. The caller must pass a ctx that the abort cancels.
func (p *peers) explain(ctx context.Context, rank int, peerClosed bool) *errs.RankError {
	timeout := PublishTimeout
	if peerClosed {
		timeout += p.blame.peerTimeout + p.blame.peerTimeout/5 // until a silent store counts as unreachable
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	departure := func(state *membership.State) *errs.RankError {
		if e := p.blame.blameDeparted(state); e != nil || state.Peer(rank) != membership.Left {
			return e
		}
		return p.absence(state, rank)
	}
	state := p.detector.Resolve(ctx, rank)
	if peerClosed {
		state = p.detector.AwaitStore(ctx, func(s *membership.State) bool { return departure(s) != nil })
	}
	return departure(&state)
}
