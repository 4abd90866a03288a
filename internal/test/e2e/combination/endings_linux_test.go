package combination

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

// An expectation describes the error that an ending must cause.
type expectation struct {
	anyOf  []error // it wraps one of these, if there are any
	text   string  // it contains this
	blames bool    // it is a RankError that names the victim
}

func (e expectation) String() string {
	return fmt.Sprintf("{wraps one of %q, contains %q, names the victim: %t}", e.anyOf, e.text, e.blames)
}

// check returns an error unless the named call has returned the expected one.
func (r *rank) check(call string, err error, want expectation) error {
	if err == nil {
		return fmt.Errorf("%s succeeded, want an error like %v", call, want)
	}

	wraps := len(want.anyOf) == 0
	for _, target := range want.anyOf {
		wraps = wraps || errors.Is(err, target)
	}
	rankErr, isRankErr := errors.AsType[*allreduce.RankError](err)
	blames := isRankErr && rankErr.Rank == r.victim.in(r.g)

	if !wraps || !strings.Contains(err.Error(), want.text) || (want.blames && !blames) {
		return fmt.Errorf("%s: got %q, want an error like %v; the victim is rank %d", call, err, want, r.victim.in(r.g))
	}
	return nil
}

// closeAtOnce closes the group without waiting for the other ranks.
func (r *rank) closeAtOnce(ctx context.Context) error {
	if err := r.g.Close(); err != nil {
		return fmt.Errorf("close: %w", err)
	}
	if err := r.closeWorld(ctx); err != nil {
		return fmt.Errorf("close the world: %w", err)
	}

	if r.pending == nil {
		return nil
	}
	// The sender may have left before this rank could withdraw the receive.
	want := expectation{anyOf: []error{allreduce.ErrWithdrawn, allreduce.ErrPeerLeft}}
	return r.check("pending receive", r.pending.work.Wait(ctx), want)
}

// closeWorld closes the parent of a subgroup.
func (r *rank) closeWorld(ctx context.Context) error {
	if r.world == nil || r.world == r.g {
		return nil
	}
	return r.world.CloseContext(ctx)
}

// abandonWorld is closeWorld after a failure of the subgroup, which may or may not have affected its parent.
func (r *rank) abandonWorld(ctx context.Context) {
	_ = r.closeWorld(ctx)
}

// abort makes the victim call Abort during another round.
func (r *rank) abort(ctx context.Context) error {
	const cause = "disk full"
	want := expectation{anyOf: []error{allreduce.ErrAborted}, text: cause, blames: true}
	return r.interrupt(ctx, want, func() { r.g.Abort(errors.New(cause)) })
}

// kill kills the victim during another round.
func (r *rank) kill(ctx context.Context) error {
	return r.interrupt(ctx, expectation{anyOf: []error{allreduce.ErrPeerLost}, blames: true}, r.crash)
}

// faultDelay returns the random time, below limit, after which the victim fails.
func (r *rank) faultDelay(limit time.Duration) time.Duration {
	return time.Duration(r.plan.newRand().Int64N(int64(limit)))
}

// interrupt runs another round, at a random time of which the victim calls fault.
func (r *rank) interrupt(ctx context.Context, want expectation, fault func()) error {
	var injected sync.WaitGroup
	if r.is(r.victim) {
		r.awaitOthers(verified, 0)
		injected.Go(func() {
			sleep.For(ctx, r.faultDelay(time.Millisecond))
			fault()
		})
	}

	if _, err := r.runFailingRound(ctx, want); err != nil {
		return err
	}
	injected.Wait() // otherwise the barrier could succeed
	if err := r.check("barrier", r.runBarrier(ctx), want); err != nil {
		return err
	}
	return r.closeAborted(ctx, want)
}

// closeEarly makes the victim close the group instead of running another round, as a deferred Close does.
func (r *rank) closeEarly(ctx context.Context) error {
	if r.is(r.victim) {
		r.awaitOthers(verified, 0)

		// These report a mismatch or an abort only if the peers are fast enough.
		_ = r.g.Close()
		_ = r.closeWorld(ctx)
		return nil
	}

	want := expectation{anyOf: []error{allreduce.ErrPeerLeft, allreduce.ErrMismatch}}
	if _, err := r.runFailingRound(ctx, want); err != nil {
		return err
	}
	if err := r.check("barrier", r.runBarrier(ctx), want); err != nil {
		return err
	}
	return r.closeAborted(ctx, want)
}

// expired describes the error of a group in which a deadline has passed. It names a rank that was late or, if the
// deadline passed before the call, the victim.
var expired = expectation{text: context.DeadlineExceeded.Error()}

// missDeadline runs another round and a barrier, for which the victim has a deadline. Its successor is
// absent until all other ranks have failed.
func (r *rank) missDeadline(ctx context.Context) error {
	r.awaitDeadlineRound()
	if err := r.runUntilDeadline(ctx); err != nil {
		return err
	}
	return r.closeAborted(ctx, expired)
}

// missDeadlineInQueue is like missDeadline, but behind a started collective that has no deadline.
func (r *rank) missDeadlineInQueue(ctx context.Context) error {
	r.awaitDeadlineRound()
	ahead, aheadErr := r.g.Start(ctx, allreduce.BarrierRequest())
	if err := r.runUntilDeadline(ctx); err != nil {
		return err
	}

	if aheadErr == nil {
		aheadErr = ahead.Wait(ctx)
	}
	if aheadErr != nil || !r.isAbsent() {
		if err := r.check("the collective ahead", aheadErr, expired); err != nil {
			return err
		}
	}
	return r.closeAborted(ctx, expired)
}

// isAbsent reports whether this is the rank that makes the victim miss its deadline. The others have entered
// a barrier when it returns, so it may complete that one before it learns of the failure.
func (r *rank) isAbsent() bool { return r.previous() == r.victim.in(r.g) }

func (r *rank) awaitDeadlineRound() {
	if r.is(r.victim) {
		r.awaitOthers(verified, 0)
	}
	if r.isAbsent() {
		r.awaitOthers(failed, 0)
	}
}

func (r *rank) runUntilDeadline(ctx context.Context) error {
	want := expired
	if r.is(r.victim) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.faultDelay(10*time.Millisecond))
		defer cancel()
		want = expectation{anyOf: []error{context.DeadlineExceeded}}
	}

	roundFailed, err := r.runFailingRound(ctx, want)
	if err != nil {
		return err
	}
	if roundFailed {
		want = expired // only the first call that misses the deadline wraps the context's error
	}

	err = r.runBarrier(ctx)
	if err == nil && r.isAbsent() {
		err = r.runBarrier(ctx)
	}
	return r.check("barrier", err, want)
}

// hang makes the victim hang. Each following rank waits for a message from its predecessor, like the stages of a
// pipeline. The last of them calls a barrier with a deadline instead, whose error must name the victim on all ranks.
func (r *rank) hang(ctx context.Context) error {
	const (
		unsentTag = pendingTag + 1
		deadline  = 500 * time.Millisecond
	)
	want := expectation{anyOf: []error{allreduce.ErrTimeout}, blames: true}

	var err error
	switch {
	case r.is(r.victim):
		r.reach(waiting)
		r.awaitOthers(failed, 0)
		err = r.runBarrier(ctx)
		if err == nil { // in a group of two, the other rank has entered this one
			err = r.runBarrier(ctx)
		}

	case r.next() == r.victim.in(r.g):
		r.awaitOthers(waiting, 0)
		limited, cancel := context.WithTimeout(ctx, deadline)
		defer cancel()
		err = r.runBarrier(limited)

	default:
		var work *allreduce.Work
		work, err = r.g.Start(ctx, allreduce.RecvUpToRequest([]int32{0}, r.previous(), unsentTag))
		if err != nil {
			return err
		}
		work.Done() // the rank counts as waiting from now on
		r.reach(waiting)

		err = work.Wait(ctx)
		if errors.Is(err, allreduce.ErrPeerLeft) { // the source has learned of the timeout first, and left
			err = r.runBarrier(ctx)
		}
	}

	if err := r.check("the call that needs the victim", err, want); err != nil {
		return err
	}
	return r.closeAborted(ctx, want)
}

// runFailingRound runs the operation while the group fails, and reports whether it failed on this rank. It
// returns an error unless that was as expected, or the result is right.
func (r *rank) runFailingRound(ctx context.Context, want expectation) (bool, error) {
	if err := r.runScript(ctx, func() {}); err != nil {
		return true, r.check("operation", err, want)
	}
	return false, nil
}

// runBarrier runs a barrier in the rank's mode.
func (r *rank) runBarrier(ctx context.Context) error {
	return r.runStage(ctx, []*call{r.barrierCall()}, func() {})
}

// closeAborted checks that the failure has ended the pending receive, and that Close returns it.
func (r *rank) closeAborted(ctx context.Context, want expectation) error {
	if r.pending != nil {
		// The source may have learned of the failure first, and left.
		if err := r.pending.work.Wait(ctx); !errors.Is(err, allreduce.ErrPeerLeft) {
			if err := r.check("pending receive", err, want); err != nil {
				return err
			}
		}
	}
	r.reach(failed)

	err := r.g.Close()
	r.abandonWorld(ctx)
	if err := r.check("Err", r.g.Err(), want); err != nil {
		return err
	}
	return r.check("close", err, want)
}
