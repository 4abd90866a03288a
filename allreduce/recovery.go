package allreduce

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/bootstrap"
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// A Member describes one rank of a group.
type Member struct {
	// ID identifies the member in all groups that derive from its call of Join. A restarted process
	// has a new ID.
	ID string
	// Rank is the member's rank in the group, and LaunchRank the rank with which it called Join or, with
	// [AutoRank], the one that Join has assigned.
	Rank, LaunchRank int
	// Host is the host name.
	Host string
	// Label is the member's Config.Label.
	Label string
	// Late reports whether the member joined a job that was already running, as a spare, a replacement or an
	// additional rank. Such a member starts without the application's state, so another rank has to send it.
	Late bool
}

// Generation returns the version number of the group's membership. It is 1 for a newly formed group or
// subgroup, and increases by at least 1 whenever Shrink or Grow returns a new group. A new run of a job does
// not always start at 1: if the store still holds an earlier run whose ranks have all vanished, the numbering
// continues from that run.
func (g *Group) Generation() int { return g.conns.Generation.Generation }

// Fence returns a fencing number, with which storage can tell the current group from an outdated one. For
// example, a rank that was cut off from the network may still be writing checkpoints after the others have
// continued without it. Include the number in the names of checkpoints, or have the storage reject writes with
// a smaller number than it has already seen.
//
// The number is the same on all ranks of g. It is greater than that of every group that g has replaced, and
// than those of all earlier runs with the same job ID, even if such a run is still working behind a network
// partition.
//
// The first number of a run is based on the current time in microseconds since 1970. If the store does not
// remember the previous run, which an embedded store never does, only the clocks order the two runs. The clocks
// of the hosts must then differ by less than the time between the starts of the runs. Fencing numbers are
// described in "The Chubby lock service" (Burrows, OSDI 2006) as sequencers.
func (g *Group) Fence() uint64 { return g.conns.Generation.Fence }

// MemberID returns this rank's [Member.ID].
func (g *Group) MemberID() string { return g.member(g.rank).ID }

// Members returns the members of the group by rank.
func (g *Group) Members() []Member {
	members := make([]Member, g.size)
	for rank := range members {
		members[rank] = g.member(rank)
	}
	return members
}

func (g *Group) member(rank int) Member {
	m := &g.conns.Generation.Members[rank]
	return Member{
		ID:         m.ID,
		Rank:       rank,
		LaunchRank: m.LaunchRank,
		Host:       m.Host,
		Label:      g.conns.Label(rank),
		Late:       m.Late,
	}
}

// Lost returns the members that failed, left or were excluded when Shrink or Grow created g, with their
// ranks in the previous group. It is empty for a group returned by Join, Split or Sub.
func (g *Group) Lost() []Member { return slices.Clone(g.lost) }

// Recover returns the group with which the job continues after an operation has failed with cause. The new group
// has the ranks of g in their previous order, except for those that have crashed, have left, cannot be reached or are
// stuck. It replaces g, which the caller must still close:
//
//	for err := work(ctx, g); err != nil; err = work(ctx, g) {
//		next, err := g.Recover(ctx, err)
//		if err != nil {
//			return err
//		}
//		g.Close()
//		g = next
//	}
//
// cause may come from g or from any other group that derives from the same [Join]. All ranks of g must call Recover,
// each with its own error. To make sure that they get one, Recover aborts g with cause if that is a [*RankError]. If
// some rank has not called Recover after about a second, the collectives, sends and receives in which it waits fail too,
// in g and in the subgroups of g. Create the subgroups again from the result. A rank that waits in any other group, such
// as the parent of g, is not interrupted.
//
// Recover waits for every live rank, however long that takes, unless the program has set a limit. It has set one if
// there is a Config.OpTimeout, or if cause is the timeout or the expired deadline of an operation. Recover then
// excludes the rank that the timeout names, unless that rank calls Recover too within 2 s. When Config.JoinTimeout has
// passed, it also excludes all ranks that still have not called it. A rank that hangs inside Recover, as in a
// device driver, is excluded in the same way after a second JoinTimeout. It is enough that one rank has a limit.
//
// After a failure other than a timeout, the missing ranks may just be computing. Recover therefore excludes them only
// once OpTimeout has passed too. It checks that whenever another JoinTimeout has passed. The same applies if [Group.Agree]
// has reached JoinTimeout in an aborted group, because the program has not asked for that limit.
//
// If a new group cannot cure cause, Recover returns cause unchanged and does not affect g. That applies to
// [ErrMismatch], [ErrConfigMismatch], [ErrInvalid], [ErrNotSupported], [ErrTooFewRanks] and [ErrStoreLost], and to
// errors that do not come from Ringo. It also applies to the error of a context that was passed only to [Work.Wait],
// since that operation has not failed. A nil cause is [ErrInvalid]. On a rank that the others have excluded, Recover
// returns [ErrEvicted].
//
// In all other respects, Recover is like [Group.Shrink]: it compares the ranks' collectives, tests the links, admits
// spares, waits for Config.MinSize ranks, and appears as a Shrink in metrics and traces. It has the same errors, and each
// of them also wraps cause.
// However, a missing rank does not make Recover time out. It times out only if the deadline of ctx expires, if the store
// does not respond, or if the ranks repeatedly fail to connect within JoinTimeout. Do not pass the context of the call
// that has timed out, because that context is done.
func (g *Group) Recover(ctx context.Context, cause error) (*Group, error) {
	if cause == nil {
		return nil, errs.Invalidf("recover: cause is nil, want the error of an operation")
	}
	if !g.isCurable(cause) {
		return nil, cause
	}

	joiners := membership.JoinersOf(ctx)
	vote := membership.Vote{}.Excluding(&g.conns.Generation.Record, joiners.Overdue, "just joined, and was not ready in time")
	patience := g.patienceAfter(cause, joiners.Ranks)
	patience.Stragglers = g.abortFor(cause)
	next, err := g.change(ctx, observe.Shrink, vote, patience)

	switch {
	case err == nil:
		return next, nil
	case errors.Is(cause, ErrEvicted) && errors.Is(err, ErrEvicted):
		// The attempt was still necessary. If this rank serves the store, it has kept the store running until the others
		// have connected.
		return nil, cause
	default:
		return nil, fmt.Errorf("%w; cannot recover: %w", cause, err)
	}
}

// isCurable reports whether err is a failure of communication that a new group may avoid.
func (g *Group) isCurable(err error) bool {
	matches := func(target error) bool { return errors.Is(err, target) }
	permanent := []error{ErrMismatch, ErrConfigMismatch, ErrInvalid, ErrNotSupported, ErrTooFewRanks, ErrStoreLost}
	if slices.ContainsFunc(permanent, matches) {
		return false
	}

	_, ofGroup := errors.AsType[*RankError](err)
	return ofGroup || g.isTimeout(err) || slices.ContainsFunc([]error{ErrAborted, ErrPeerLost, ErrPeerLeft, ErrTimeout}, matches)
}

// isTimeout reports whether an operation has failed with err because a limit of the program has expired.
func (g *Group) isTimeout(err error) bool {
	if _, ok := errors.AsType[lateRankError](err); ok {
		return false
	}
	if errors.Is(err, ErrTimeout) {
		return true
	}

	// A call whose deadline had already expired does not return ErrTimeout. A receive is withdrawn in that case, and any
	// other call names this rank. The deadline of something else, such as an HTTP request, must not count. That deadline
	// appears in err if the program has canceled the call with it, or has joined it with the error of a crash.
	failure, ok := errors.AsType[*RankError](err)
	namesThisRank := ok && failure.LaunchRank == g.member(g.rank).LaunchRank
	endedByContext := namesThisRank || errors.Is(err, ErrWithdrawn)
	return endedByContext && errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, context.Canceled)
}

// A lateRankError is the error of an Agree that has stopped waiting at the join timeout, because its group is aborted.
// Although it matches ErrTimeout, the late rank has exceeded no limit of the program, and may just be computing.
type lateRankError struct{ error }

func (e lateRankError) Unwrap() error { return e.error }

// abortFor aborts g with cause, if that describes the failure of a call in any related group. The other ranks then
// learn the cause, and not only that this rank has stopped. It returns the rank that cause names as the straggler, if
// that is another rank of g.
func (g *Group) abortFor(cause error) (stragglers []int) {
	failure, ok := errors.AsType[*RankError](cause)
	_, blamesLateRank := errors.AsType[lateRankError](cause)
	if !ok || blamesLateRank {
		return nil
	}
	failure = g.health.Attribute(failure) // translates the rank of another group
	g.health.Publish(failure)

	namesPeer := failure.Rank >= 0 && failure.Rank < g.size && failure.Rank != g.rank
	if !namesPeer || !errors.Is(failure, ErrTimeout) {
		return nil
	}
	return []int{failure.Rank}
}

// patienceAfter returns how long Recover waits for the live ranks after cause. joiners is membership.Joiners.Ranks.
func (g *Group) patienceAfter(cause error, joiners []int) *membership.Patience {
	patience := &membership.Patience{Limit: g.cfg.joinContext}
	if slices.Contains(joiners, g.rank) {
		return patience
	}

	start := time.Now()
	patience.Excludes = func(m *membership.Member) bool {
		isJoiner := slices.Contains(joiners, g.conns.Generation.Rank(m.ID))
		exceededOpTimeout := g.cfg.OpTimeout > 0 && time.Since(start) >= g.cfg.OpTimeout
		return isJoiner || g.isTimeout(cause) || exceededOpTimeout
	}
	return patience
}

// Shrink returns a group of the ranks that have neither failed nor left, in their previous order
// (ncclCommShrink, MPIX_Comm_shrink). All of them must call it, typically after an operation has failed,
// and all get the same group even if more ranks fail meanwhile. The new group replaces g, which the caller
// must still close. Shrink is for programs that decide themselves which live ranks to exclude. Other programs
// should call [Group.Recover].
//
// Calling Shrink on a group that is not aborted does not stop all communication. Receives from the calling rank
// fail, but the other ranks can still exchange messages with each other. Likewise, a receive that fails with
// [ErrPeerLeft] does not interrupt the other ranks. If all ranks must stop and call Shrink at once, call
// [Group.Abort] first.
//
// A rank that is closing the group delays Shrink until the peers have confirmed its messages, but by no more than
// about half a second.
//
// Shrink also removes every rank that any caller lists in exclude, and does not wait for those ranks to call
// it. Use this for a rank that is alive but stuck, such as the straggler that an [ErrTimeout] names. A healthy
// rank may still be blocked in a call that waits for the excluded rank, in g or in a subgroup of g. That call
// fails with [ErrAborted] after about a second, so that the healthy rank can call Shrink too. Removing a rank
// also aborts the subgroups of g that contain it.
//
// After a link failure or a timeout, in g or in another group that derives from the same [Join], Shrink tests
// the links between the ranks in parallel. If some are broken, the test takes most of Config.PeerTimeout. If
// RINGO_NETWORK lists several networks and one of them still connects all ranks, the new group keeps all ranks
// and avoids the broken networks. Otherwise it keeps a large set of ranks that can all reach each other, and
// leaves out the rest.
//
// The new group can have new members, which lack the application's state; see [Member.Late]. Spares take
// the ranks of the members that are gone. If fewer than Config.MinSize ranks would remain, Shrink waits
// for spares or replacements until Config.JoinTimeout expires, and then returns [ErrTooFewRanks].
//
// The first remaining rank logs a warning with the reason for which each rank is left out, unless it has closed the group.
//
// Shrink compares the collectives that the remaining ranks have begun in g, with each other and with those of a rank that
// has closed g. If two ranks differ in a collective that both have begun, their results may be wrong. Shrink then returns
// [ErrMismatch] on all remaining ranks, and so does every further call. It cannot compare a rank that is more than 500
// collectives ahead of the others. While another goroutine is inside a collective of g, it compares only the latest 500.
//
// Shrink returns [ErrEvicted] on a rank that is not in the new group, and [ErrStoreLost] if the store is gone.
// If a live rank does not call Shrink within Config.JoinTimeout, or hangs inside it, the callers get an [ErrTimeout]
// that names the straggler, and may call Shrink again. If the new group has had less than half of that time to connect,
// only the next call names a rank that hangs inside Shrink. If ctx is done, the error wraps the error and the cause of ctx.
func (g *Group) Shrink(ctx context.Context, exclude ...int) (*Group, error) {
	for _, rank := range exclude {
		if rank < 0 || rank >= g.size {
			return nil, errs.Invalidf("shrink: excluded rank is %d, want 0 to %d", rank, g.size-1)
		}
	}
	return g.change(ctx, observe.Shrink, membership.Vote{Exclude: exclude}, nil)
}

// Grow adds to the group the processes that are waiting in [Join], provided that no member has the same launch
// rank. The group may grow beyond its initial size. A worker with [AutoRank] is added only if a launch rank below
// its WorldSize is free. All ranks must call Grow, typically between training steps.
//
// If no process is waiting, Grow returns g itself, at the cost of a small Broadcast. It also returns g, and
// logs a warning, if any message has been sent on g but not yet received, because a new group would lose that
// message. Receive all messages and call Grow again.
//
// Otherwise it returns a new group, ordered by launch rank, that replaces g; the caller must still close
// g. Like [Group.Shrink], Grow omits the ranks that fail meanwhile, and compares the collectives of the others.
// After [ErrStoreLost], g may remain usable. After other errors, call [Group.Recover].
//
// If the store runs inside a rank and that rank closes the group, the store moves to another rank. A process
// that starts afterward cannot find the store there, so Grow cannot admit it. A standalone store avoids this.
func (g *Group) Grow(ctx context.Context) (*Group, error) {
	request, err := g.takeGrowRequest()
	if err != nil {
		return nil, err
	}
	defer g.growRequest.Store(request)

	// The ranks see a joining process at different times, but must all act in the same call. So rank 0
	// decides, and broadcasts its decision.
	decision := request.Dst.Bytes()
	decision[0] = growIdle
	if g.rank == 0 {
		decision[0] = g.decideGrow()
	}
	if err := g.do(ctx, request); err != nil {
		return nil, err
	}

	switch decision[0] {
	case growAdmit:
		return g.admit(ctx)
	case growStoreLost:
		// This rank may not have noticed the loss yet, and then has no details.
		cause := cmp.Or(g.conns.Generation.State().Lost, ErrStoreLost)
		return nil, fmt.Errorf("grow: %w", cause)
	default:
		return g, nil
	}
}

// admit implements Grow once a process is waiting.
func (g *Group) admit(ctx context.Context) (*Group, error) {
	// A send can complete before its message is received, and the new group would not have that message.
	inTransit := []int64{g.p2p.Balance()}
	if err := g.doAs(ctx, wire.Grow, AllReduceRequest(inTransit, inTransit, reduce.Sum)); err != nil {
		return nil, err
	}
	if inTransit[0] == 0 {
		return g.change(ctx, observe.Grow, membership.Vote{Grow: true}, nil)
	}

	if g.rank == 0 {
		g.cfg.Logger.Warn("Grow does not admit the waiting process yet; receive all messages before calling it",
			"unreceived", inTransit[0])
	}
	return g, nil
}

// The decisions that rank 0 broadcasts in Grow.
const (
	growIdle      byte = iota // no process can be admitted now
	growAdmit                 // at least one is waiting
	growStoreLost             // the membership can no longer change
)

func (g *Group) decideGrow() byte {
	state := g.conns.Generation.State()
	switch {
	case state.Lost != nil:
		return growStoreLost
	case state.Joining && state.StoreErr == nil:
		return growAdmit
	default:
		return growIdle
	}
}

// takeGrowRequest returns the one-byte Broadcast of Grow. The caller has it to itself until it stores
// it in g.growRequest again. The request is prepared, so that Grow does not allocate in a training loop.
func (g *Group) takeGrowRequest() (*Request, error) {
	if stored := g.growRequest.Swap(nil); stored != nil {
		return stored, nil
	}

	decision := make([]byte, 1)
	r := BroadcastRequest(decision, decision, 0)
	r.caller = wire.Grow
	p, err := g.Prepare(r)
	if err != nil {
		return nil, err
	}
	return &p.state.Load().request, nil
}

// change votes for the next generation of g and returns it as a new group. op names the operation. patience is nil
// except for Recover.
func (g *Group) change(ctx context.Context, op string, vote membership.Vote, patience *membership.Patience) (*Group, error) {
	limited := ctx
	if patience == nil { // otherwise the join timeout applies to each step, and does not end the call
		var cancel context.CancelFunc
		limited, cancel = g.cfg.joinContext(ctx)
		defer cancel()
	}

	endWait := g.cfg.notifier.changing(g.cfg.MinSize)
	defer endWait()

	var conns *bootstrap.Connections
	err := g.control(ctx, op, func() (err error) {
		vote.History = g.history(limited)
		conns, err = g.conns.Change(limited, vote, patience)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("%s group of %d ranks: %w", op, g.size, ctxerr.Wrap(ctx, err))
	}

	next := newGroup(g.cfg, conns)
	lostRanks := g.conns.Generation.Without(&conns.Generation.Record)
	for _, rank := range lostRanks {
		next.lost = append(next.lost, g.member(rank))
	}
	return next, nil
}

// history returns this rank's collectives for its vote. Their digests can be read only between two collectives. After an
// abort, a running collective returns in a moment. But in a healthy group, it may be waiting for the very rank that
// the vote excludes, so history waits only briefly, and then returns just the latest calls.
func (g *Group) history(ctx context.Context) membership.History {
	const attempts = 100
	for range attempts {
		if g.queue.lockUnlessDriven() {
			defer g.queue.Unlock()
			return g.health.History()
		}
		if !sleep.For(ctx, time.Millisecond) {
			break
		}
	}
	return g.health.RecentHistory()
}

// Agree returns the bitwise AND of the flags of all surviving ranks (MPIX_Comm_agree). Every rank on which
// it succeeds gets the same result, even if the group is aborted or ranks fail during the call. The flags
// of a failed rank may or may not be included. A typical use is to decide whether all survivors completed
// a step.
//
// All ranks must call Agree, except those that have failed, left or called Shrink. It goes through the
// store, so it is much slower than AllReduce and is not ordered with other operations. Its errors are
// those of [Group.Shrink]. After a timeout, the next call resumes the agreement with the original flags.
//
// In a healthy group, Agree waits for a late rank like a collective does. Each time Config.JoinTimeout has
// passed, it logs a warning and keeps waiting. It returns a timeout at such a point only if the group is
// aborted, the store is unreachable, or Config.OpTimeout has passed too.
func (g *Group) Agree(ctx context.Context, flags uint64) (uint64, error) {
	var agreed uint64
	err := g.control(ctx, observe.Agree, func() (err error) {
		agreed, err = g.conns.Agree(ctx, flags, g.cfg.joinContext)
		return err
	})
	if errors.Is(err, ErrTimeout) && ctx.Err() == nil && g.health.Err() != nil {
		err = lateRankError{err}
	}
	if err != nil {
		return 0, fmt.Errorf("agree: %w", ctxerr.Wrap(ctx, err))
	}
	if g.hooks != nil {
		g.hooks.Agreed()
	}
	return agreed, nil
}
