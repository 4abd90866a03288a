package membership

// This file has the parts of Change that allreduce.Group.Recover adds to Shrink, in order to exclude stuck members.
//
// For example, the join timeout is 2 minutes. Ranks 4 and 5 of six hang, and rank 3 is going to hang in its driver:
//
//	0:00  Ranks 0 to 3 vote.
//	2:00  The join timeout expires. They add ranks 4 and 5 to their votes, and the coordinator commits generation 2.
//	2:00  Ranks 0 to 2 begin to connect generation 2, and wait for rank 3.
//	4:00  The join timeout expires again. They abort generation 2, and vote for its successor.
//	6:00  Rank 3 has not voted, so they add it to their votes. Generation 3 forms and connects.
//
// Two rules keep a healthy member from being taken for a stuck one. A member never withdraws its vote while it is in
// Recover. And each vote has a full join timeout of its own, so that a timeout cannot fall in the moment at which a
// generation has just failed and the others have yet to vote again.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/ranklist"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/internal/sys/runclock"
)

// A Patience says how long Recover waits for a live member.
type Patience struct {
	// Limit applies the join timeout.
	Limit Limit
	// Excludes is called for each member that has not voted when the join timeout expires. It reports whether to exclude
	// the member. Otherwise Recover waits for another join timeout, and then asks again. Excludes is nil on a member that
	// has just joined. Such a member neither excludes nor interrupts the others.
	Excludes func(*Member) bool
	// Stragglers holds the ranks that a timeout has named. They are excluded unless they vote within stragglerGrace.
	Stragglers []int
}

// stragglerGrace is how long Recover waits for a member that a timeout has named. The name may be wrong, and the member
// may itself be waiting in a call. The abort then ends that call at once. If the call is in a subgroup, it ends a
// moment after the announcement of the recovery, which comes after a quarter of this time; see announceLater.
const stragglerGrace = 2 * time.Second

// Joiners identifies the members of a generation that lack the state of the application. They have nothing to lose,
// so allreduce.Group.Recover excludes them more readily than other members. They also never exclude other members.
type Joiners struct {
	Ranks   []int // are excluded if they are missing at the join timeout, even if the program has set no limit
	Overdue []int // are excluded at once
}

type joinersKey struct{}

// WithJoiners returns a context that passes j to allreduce.Group.Recover.
func WithJoiners(ctx context.Context, j Joiners) context.Context {
	return context.WithValue(ctx, joinersKey{}, j)
}

// JoinersOf returns the argument of WithJoiners, or the zero value.
func JoinersOf(ctx context.Context) Joiners {
	j, _ := ctx.Value(joinersKey{}).(Joiners)
	return j
}

// connectPatiently is like connect with the join timeout. If that expires, a member may be hanging in its driver, so
// connectPatiently votes again, and connects the next generation.
func (n *Node) connectPatiently(ctx context.Context, plane DataPlane, patience *Patience) error {
	retried := false
	for {
		limited, cancel := patience.Limit(ctx)
		err := n.connect(limited, plane)
		timedOut := err != nil && ctx.Err() == nil && hasTimedOut(limited, err)
		timeout := ctxerr.Of(limited)
		cancel()
		if !timedOut {
			return err
		}

		failed := n.latest
		if err := n.succeedPatiently(ctx, failed.voteWithoutUnreachable(), patience); err != nil {
			return err
		}

		// If all members have voted, none is stuck, and one may just have been slow. If that happens twice, the join
		// timeout is too short for this group, and further attempts would fail too.
		if keptAll := len(failed.Without(&n.latest.Record)) == 0; keptAll {
			if retried {
				return fmt.Errorf("%w: the new group has twice failed to connect in time: %s", timeout, err.Error())
			}
			retried = true
		}
	}
}

// succeedWithout is like succeedPatiently, but first excludes those of stragglers that do not vote within
// stragglerGrace.
func (n *Node) succeedWithout(ctx context.Context, stragglers []int, vote Vote, patience *Patience) error {
	if len(stragglers) == 0 {
		return n.succeedPatiently(ctx, vote, patience)
	}

	// Leave half of the caller's time for the rest of the recovery.
	grace := runclock.Remaining(ctx, 2*stragglerGrace) / 2
	limited, cancel := n.sys.withLimit(ctx, grace, context.DeadlineExceeded, n.family.anyHeld)
	vote.interrupts = patience.Excludes != nil
	err := n.succeed(limited, vote)
	expired := err != nil && ctx.Err() == nil && limited.Err() != nil
	cancel()
	if !expired {
		return err
	}

	// If the store has not said who is missing, the stragglers stay until the join timeout.
	if late, ok := errors.AsType[*rdzv.MissingError](err); ok {
		hasVoted := func(rank int) bool { return !slices.Contains(late.Missing, rank) }
		stuck := slices.DeleteFunc(stragglers, hasVoted)
		vote = vote.Excluding(&n.latest.Record, stuck, "named by a timeout, and did not call Recover in time")
	}
	return n.succeedPatiently(ctx, vote, patience)
}

// succeedPatiently votes for the successor of the latest generation, and waits for it. Whenever the join timeout expires,
// it extends the vote by the members that patience excludes.
func (n *Node) succeedPatiently(ctx context.Context, vote Vote, patience *Patience) error {
	vote.interrupts = patience.Excludes != nil
	for {
		limited, cancel := patience.Limit(ctx)
		err := n.succeed(limited, vote)
		cancel()

		// The error is no MissingError if the store is failing, or if too few ranks remain.
		late, isWaiting := errors.AsType[*rdzv.MissingError](err)
		if !isWaiting || ctx.Err() != nil {
			return err
		}

		stuck := n.selectStuck(late.Missing, patience)
		vote = vote.Excluding(&n.latest.Record, stuck, "did not call Recover within the join timeout (RINGO_JOIN_TIMEOUT)")
	}
}

// selectStuck returns those of the missing ranks that patience excludes, and logs a warning about the others.
func (n *Node) selectStuck(missing []int, patience *Patience) (stuck []int) {
	if patience.Excludes == nil {
		return nil
	}

	n.mu.Lock()
	hadOutage := n.sys.now().Before(n.lease.patientUntil)
	n.mu.Unlock()
	if hadOutage { // the missing members may have voted, and have yet to reach the store again
		return nil
	}

	gen := n.latest
	var busy []int
	for _, rank := range missing {
		if patience.Excludes(&gen.Members[rank]) {
			stuck = append(stuck, rank)
		} else {
			busy = append(busy, rank)
		}
	}

	if len(busy) > 0 {
		n.family.log.Warn("Recover is still waiting for "+ranklist.Phrase(gen.launchRanks(busy))+
			"; to exclude ranks that are stuck, set RINGO_OP_TIMEOUT or lower it", "rank", n.m.self.LaunchRank)
	}
	return stuck
}

// voteInRecoveringParents votes in each group of this process whose members are waiting in Recover, provided that the
// process is itself voting in one of the subgroups. The caller holds n.mu.
//
// For example, ranks 2 and 3 hang. Rank 0 has got its error from the world, and recovers that. Rank 1 has got its error
// from the subgroup of ranks 1 to 3, and recovers the subgroup first. That takes one join timeout, after which rank 0
// would take rank 1 for stuck. With the vote, the next generation of the world includes rank 1 instead, and waits for it
// to connect.
func (n *Node) voteInRecoveringParents() {
	for _, parent := range n.nodes {
		m := &parent.m
		needsVote := m.public.notices[Recovery].Revision != absent && m.upToDate() && !m.request.voted && !m.request.closing
		isVotingChild := func(child *Node) bool {
			return child.family == parent.family && slices.Contains(child.ancestors, parent.lineage) && child.m.request.voted
		}
		if needsVote && slices.ContainsFunc(n.nodes, isVotingChild) {
			var vote Vote
			if parent.history != nil {
				vote.History = parent.history()
			}
			m.vote(&vote)
			parent.wakeAll()
		}
	}
}
