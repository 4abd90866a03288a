package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
)

var (
	// ErrTooFewRanks indicates that the group has stayed below its minimum size.
	ErrTooFewRanks = errors.New("too few ranks")
	// ErrConfigMismatch indicates that two ranks cannot be in one group because their settings differ.
	ErrConfigMismatch = errors.New("ranks have different settings")
)

// A DataPlane connects the members of a generation.
type DataPlane interface {
	// Prepare checks that this rank could connect, as far as that is possible without the other ranks.
	Prepare(ctx context.Context, store *rdzv.Handle) error
	// Connect connects gen, and keeps the result for the caller of Join or Change. If it fails, it has
	// aborted gen and released everything.
	//
	// If gen has a SuspectLink, Connect must call gen.Locate. Unless gen.First is set, its last step must be
	// gen.Confirm.
	Connect(ctx context.Context, gen *Generation) error
}

// Latest returns the last generation that includes this member, which is newer than the one in use after
// a failed Change.
func (n *Node) Latest() *Generation { return n.latest }

// Use declares that the application has received gen, which must be the latest generation.
func (n *Node) Use(gen *Generation) {
	n.inUse = gen
	n.update(func() {
		n.m.settled = true
		n.hadGroup = true
	})
}

// Change votes for a successor of the generation in use, and returns once a successor has connected. If a new
// generation fails to connect because of another member, Change votes again. The ranks in vote refer to the
// generation in use. After an error, Change may be called again. If the histories in the votes differ, the error is a
// *Mismatch.
//
// Without patience, only ctx limits the call. If its deadline expires while Change is waiting for other members, the
// error is an *rdzv.MissingError, whose ranks refer to the result of Latest. With patience, Change also applies the
// join timeout itself, and excludes stuck members; see stuck.go.
func (n *Node) Change(ctx context.Context, vote Vote, plane DataPlane, patience *Patience) error {
	if mismatch := n.latest.Mismatch; mismatch != nil {
		return mismatch
	}
	if n.latest != n.inUse { // the history was compared when the generation in use was replaced
		vote.History = History{}
	}

	start := n.sys.now()
	vote.Exclude = n.inUse.Translate(vote.Exclude, &n.latest.Record)
	vote.SuspectLink = n.inUse.Translate(vote.SuspectLink, &n.latest.Record)

	var err error
	if patience == nil {
		if err = n.succeed(ctx, vote); err == nil {
			err = n.connect(ctx, plane)
		}
	} else {
		stragglers := n.inUse.Translate(patience.Stragglers, &n.latest.Record)
		if err = n.succeedWithout(ctx, stragglers, vote, patience); err == nil {
			err = n.connectPatiently(ctx, plane, patience)
		}
	}
	if err == nil {
		return nil
	}

	if n.latest != n.inUse && hasTimedOut(ctx, err) {
		err = n.findStuck(ctx, err, start)
	}
	n.update(func() { n.m.vote(nil) })
	if errors.Is(err, ErrEvicted) && n.store.Serves() {
		n.serveSurvivors(ctx)
	}
	return err
}

// hasTimedOut reports whether the deadline of ctx explains err, the failure to vote for a generation or to connect it.
func hasTimedOut(ctx context.Context, err error) bool {
	_, isMismatch := errors.AsType[*Mismatch](err)
	hasOtherCause := isMismatch || errors.Is(err, ErrEvicted) || errors.Is(err, ErrTooFewRanks) || errors.Is(err, ErrStoreLost)
	return errors.Is(ctx.Err(), context.DeadlineExceeded) && !hasOtherCause
}

// findStuck returns the error of a Change that began at start, and that has timed out with err after the latest
// generation had formed. The error lists the members that hang while they connect that generation.
//
// The keys at the moment of the timeout do not show who that is. Suppose that rank 3 hangs in its driver before it
// accepts the connection of rank 2. Ranks 2 and 3 are then both missing from the next all-gather. But the timeout
// aborts the generation, which ends the wait of rank 2. A moment later, only rank 3 is still connecting.
func (n *Node) findStuck(ctx context.Context, err error, start time.Time) error {
	timedOutAt := n.sys.now()

	// The other members time out at about the same moment. This pause lets them stop connecting. It also keeps the vote
	// of this member in the store until they have listed the missing ranks.
	sleep(context.WithoutCancel(ctx), n.sys, diagnosisTimeout)
	if failedInEarlierCall := n.latestSince.Before(start); failedInEarlierCall {
		return err // all healthy members have had a whole timeout to vote
	}

	if missing, ok := errors.AsType[*rdzv.MissingError](err); ok {
		err = missing.Err // its list may include a member that was just about to vote
	}
	err = ctxerr.Attach(ctx, err) // the failure of a connection need not say that time has run out

	// If the vote has used up most of the time, a member that is still connecting may merely have a slow driver.
	if timedOutAt.Sub(n.latestSince) < timedOutAt.Sub(start)/2 {
		return &rdzv.MissingError{WorldSize: len(n.latest.Members), Err: err}
	}
	return n.diagnose(ctx, err, func(p *presence) bool { return p.connectFailed })
}

// succeed votes for the successor of the latest generation, and waits for it.
func (n *Node) succeed(ctx context.Context, vote Vote) error {
	gen := n.latest
	stopAnnouncing := gen.announceLater(ctx, &vote)
	_, err := n.Next(ctx, &vote)
	stopAnnouncing()
	if err == nil || errors.Is(err, ErrEvicted) || len(gen.Members) >= gen.MinSize {
		return err
	}

	tooFew := fmt.Errorf("%w: %d remain, but MinSize (RINGO_MIN_SIZE) is %d, and no replacement has arrived",
		ErrTooFewRanks, len(gen.Members), gen.MinSize)
	if ctx.Err() != nil {
		// Include only the text of the cause. If the error matched a timeout, the caller would look for a straggler
		// to exclude and try again.
		return fmt.Errorf("%w: %s", tooFew, context.Cause(ctx).Error())
	}
	return fmt.Errorf("%w: %w", tooFew, err)
}

// connect connects the latest generation, and votes again whenever that fails because of another member.
func (n *Node) connect(ctx context.Context, plane DataPlane) error {
	failures := 0
	for {
		gen := n.latest
		if gen.Mismatch != nil {
			return gen.Mismatch
		}
		if len(gen.Members) < gen.MinSize {
			if err := n.awaitReplacements(ctx); err != nil {
				return err
			}
			continue
		}

		err := plane.Connect(ctx, gen)
		if err == nil {
			n.Use(gen)
			return nil
		}
		n.update(n.m.announceConnectFailure)

		abort := gen.awaitAbort(ctx)
		if ctx.Err() != nil || gen.isOwnFault(err, abort) {
			return &AttemptError{Group: fmt.Sprint("generation ", gen.Generation), Cause: err}
		}

		if gen.Self == gen.speaker(abort) {
			n.family.log.Warn("the new group failed to connect; forming another", "cause", err)
		}
		if len(gen.unreachable) == 0 {
			// The cause may persist, so do not flood the store.
			sleep(ctx, n.sys, min(time.Duration(failures)*n.ttl/50, time.Second))
			failures++
		}
		if voteErr := n.succeed(ctx, gen.voteWithoutUnreachable()); voteErr != nil {
			return fmt.Errorf("%w (after: %s)", voteErr, err.Error())
		}
	}
}

// voteWithoutUnreachable returns the vote for the successor of g, which has failed to connect.
func (g *Generation) voteWithoutUnreachable() Vote {
	return Vote{}.Excluding(&g.Record, g.unreachable, "failed the test of the links to the other ranks")
}

// awaitReplacements waits for the successor of a generation that is too small to connect.
func (n *Node) awaitReplacements(ctx context.Context) error {
	if gen := n.latest; gen.Self == 0 {
		n.family.log.Warn("too few ranks remain; waiting for replacements", "ranks", len(gen.Members), "minimum", gen.MinSize)
	}
	return n.succeed(ctx, Vote{})
}

// awaitAbort waits until the store has an abort of g, and returns it. This member has already published one,
// but that of another member may have been first. awaitAbort returns nil if g has been replaced, or if the
// store does not answer before ctx is done.
func (g *Generation) awaitAbort(ctx context.Context) *Abort {
	n := g.node
	_ = n.wait(ctx, func() (bool, error) { // the vote that follows reports an error again
		return !n.m.upToDate() || n.m.public.abort.exists() || len(g.Members) == 1, nil
	})
	return g.State().Abort
}

// isOwnFault reports whether another attempt with this rank would fail in the same way, so that this rank
// should give up. If the settings of the ranks differ, the new members give up, and the old ones go on
// without them. If there are no new members, all give up.
func (g *Generation) isOwnFault(err error, a *Abort) bool {
	if errors.Is(err, ErrConfigMismatch) {
		return g.Members[g.Self].New || !g.hasNewMembers()
	}
	return a != nil && a.Rank == g.Self && a.Reporter == g.Self
}

// speaker returns the rank that logs the failure of g: the lowest one that is not blamed for it.
func (g *Generation) speaker(a *Abort) int {
	rank := 0
	for (a != nil && a.Rank == rank) || slices.Contains(g.unreachable, rank) {
		rank++
	}
	return rank
}

// serveSurvivors keeps the embedded store of an evicted member running until the others have connected.
// They can work without the store, but cannot connect without it.
func (n *Node) serveSurvivors(ctx context.Context) {
	var record uint64
	for done := false; !done; {
		// If the survivors have failed too, nobody reports it. So each generation gets a limited time.
		limited, cancel := n.sys.withLimit(ctx, 3*n.ttl, context.DeadlineExceeded, n.family.anyHeld)
		err := n.wait(limited, func() (bool, error) {
			v := &n.m.public
			hasSurvivors := n.m.evicted() && len(v.record.value.Members) > 0
			done = !hasSurvivors || v.gathered.value.confirmed()
			changed := v.record.value.ID != record
			record = v.record.value.ID
			return done || changed, nil
		})
		cancel()
		if err != nil {
			return // the caller's error is the eviction in any case
		}
	}
}

// An AttemptError is the failure to connect a generation that is never returned to the caller. errors.Is
// matches its cause, but errors.As does not. The cause may hold ranks of the failed generation, which the
// caller would take for ranks of its own group.
type AttemptError struct {
	Group string
	Cause error
}

func (e *AttemptError) Error() string        { return fmt.Sprintf("connect %s: %v", e.Group, e.Cause) }
func (e *AttemptError) Is(target error) bool { return errors.Is(e.Cause, target) }
