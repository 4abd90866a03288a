package allreduce

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce/internal/bootstrap"
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// A Member describes one rank of a group.
type Member struct {
	// ID identifies the member in all groups that derive from its call of Join. A restarted process
	// has a new ID.
	ID string
	// Rank is the member's rank in the group, and LaunchRank the rank with which it called Join.
	Rank, LaunchRank int
	// Host is the host name.
	Host string
	// Late reports that the member has joined a job that was already running, as a spare, a replacement
	// or an additional rank. It then had none of the job's state.
	Late bool
}

// Generation returns the number of the group's membership record. It is 1 for a newly formed group or
// subgroup, and increases by at least 1 whenever Shrink or Grow returns a new group. If the store still
// has an earlier run of the job from which all ranks have vanished, the numbers continue after that run's.
func (g *Group) Generation() int { return g.conns.Generation.Generation }

// Fence returns a fencing number, which is the same on all ranks of g. It exceeds that of every group that
// g has replaced, and those of all earlier runs with the same job ID, even if they are still working behind
// a partition. Include it in the names of checkpoints, or have the storage reject a smaller number.
//
// A run starts from the time in microseconds since 1970. If the store does not remember the previous
// run, as an embedded one never does, the clocks of the hosts must therefore differ by less than the time
// between the starts of the two runs. Fencing numbers are described in "The Chubby lock service" (Burrows,
// OSDI 2006) as sequencers.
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
		Late:       m.Late,
	}
}

// Lost returns the members that failed, left or were excluded when Shrink or Grow created g, with their
// ranks in the previous group. It is empty for a group returned by Join, Split or Sub.
func (g *Group) Lost() []Member { return slices.Clone(g.lost) }

// Shrink returns a group of the ranks that have neither failed nor left, in their previous order
// (ncclCommShrink, MPIX_Comm_shrink). All of them must call it, typically after an operation has failed,
// and all get the same group even if more ranks fail meanwhile. The new group replaces g, which the caller
// must still close.
//
// Receives from a rank that is in Shrink fail, but the other ranks can still exchange messages. A receive that
// fails with [ErrPeerLeft] does not interrupt them either, so call [Group.Abort] first if they must follow at once.
//
// Shrink also evicts, without waiting for them, the ranks that any caller lists in exclude. Use this for
// a rank that is alive but stuck, as named by an [ErrTimeout]. If another rank is waiting for an excluded one, in g or
// in a subgroup of g, its call fails with [ErrAborted] after about a second, so that it can call Shrink too. An
// eviction also aborts the subgroups of g that contain the rank.
//
// After a link failure or a timeout, in g or in a related group, Shrink tests the links in parallel. If some are
// broken, that takes most of Config.PeerTimeout. The new group then avoids the networks in RINGO_NETWORK that
// have failed, or else keeps only a large set of ranks that all reach each other.
//
// The new group can have new members, which lack the application's state; see [Member.Late]. Spares take
// the ranks of the members that are gone. If fewer than Config.MinSize ranks would remain, Shrink waits
// for spares or replacements until Config.JoinTimeout expires, and then returns [ErrTooFewRanks].
//
// Shrink returns [ErrEvicted] on a rank that is not in the new group, and [ErrStoreLost] without the
// store. If a live rank does not call it within Config.JoinTimeout, it returns an [ErrTimeout] that names
// the straggler, and may be called again. If ctx is done, the error wraps its error and cause.
func (g *Group) Shrink(ctx context.Context, exclude ...int) (*Group, error) {
	for _, rank := range exclude {
		if rank < 0 || rank >= g.size {
			return nil, errs.Invalidf("shrink: excluded rank is %d, want 0 to %d", rank, g.size-1)
		}
	}
	return g.change(ctx, observe.Shrink, membership.Vote{Exclude: exclude})
}

// Grow admits the processes that are waiting in [Join] with a launch rank that no member has, even beyond
// the initial size. It is collective, and is typically called between training steps. If no process is
// waiting, it returns g at the cost of a small Broadcast. It also returns g, and logs a warning, while
// messages have been sent but not received, because they would be lost.
//
// Otherwise it returns a new group, ordered by launch rank, that replaces g; the caller must still close
// g. Ranks that fail meanwhile are omitted as in [Group.Shrink]. After [ErrStoreLost], g may remain
// usable. After other errors, call Shrink.
//
// An embedded store moves when its rank closes, and processes that start later cannot find it. To admit
// those, use a standalone store.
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
		return g.change(ctx, observe.Grow, membership.Vote{Grow: true})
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

// change votes for the next generation of g and returns it as a new group. op names the API call.
func (g *Group) change(ctx context.Context, op string, vote membership.Vote) (*Group, error) {
	limited, cancel := g.cfg.joinContext(ctx)
	defer cancel()

	endWait := g.cfg.notifier.changing(g.cfg.MinSize)
	defer endWait()

	var conns *bootstrap.Connections
	err := g.control(ctx, op, func() (err error) {
		conns, err = g.conns.Change(limited, vote)
		return err
	})
	if _, wasConnecting := errors.AsType[*membership.AttemptError](err); wasConnecting {
		// If the join timeout has expired, the failure of a connection need not say so. The caller must still
		// recognize a timeout, after which it can call again.
		err = ctxerr.Attach(limited, err)
	}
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

// Agree returns the bitwise AND of the flags of all surviving ranks (MPIX_Comm_agree). Every rank on which
// it succeeds gets the same result, even if the group is aborted or ranks fail during the call. The flags
// of a failed rank may or may not be included. A typical use is to decide whether all survivors completed
// a step.
//
// All ranks must call Agree, except those that have failed, left or called Shrink. It goes through the
// store, so it is much slower than AllReduce and is not ordered with other operations. Its errors are
// those of [Group.Shrink]. After a timeout, the next call resumes the agreement with the original flags.
//
// Agree waits for a late rank like a collective, and logs a warning after each Config.JoinTimeout. It times
// out at that point only if the group is aborted, the store is unreachable or Config.OpTimeout has passed too.
func (g *Group) Agree(ctx context.Context, flags uint64) (uint64, error) {
	var agreed uint64
	err := g.control(ctx, observe.Agree, func() (err error) {
		agreed, err = g.conns.Agree(ctx, flags, g.cfg.joinContext)
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("agree: %w", ctxerr.Wrap(ctx, err))
	}
	if g.hooks != nil {
		g.hooks.Agreed()
	}
	return agreed, nil
}
