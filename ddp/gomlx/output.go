package gomlx

import (
	"errors"
	"fmt"
	"log/slog"

	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/train"

	"github.com/ringo-ccl/ringo/ddp"
)

// OnRankZero returns a hook that calls f on one rank only, the leader; see [ddp.Job.IsLeader]. It is for output,
// such as a line of a log. If the leader fails in f, its successor calls f again.
//
// The other ranks wait for f, so the hook must fire on all of them at the same step, as those of
// train.EveryNSteps do. In a hook that fires by the clock, test IsLeader instead.
//
// Between runs, the program may call the hook itself, with nil for the metrics.
//
// f must not change the state or communicate. If f returns an error, the hook returns it on all ranks, but the
// other ranks get only its text, so errors.Is does not match there. Do not use OnRankZero for a hook that stops
// training early with a sentinel error; run that hook on all ranks.
func (b *Backend) OnRankZero(f train.OnStepFn) train.OnStepFn {
	return func(loop *train.Loop, results []*tensors.Tensor) error {
		if b.calls.isCatchingUp() {
			return b.err
		}

		const eligible = true
		_, err := b.onOneRank(forOutput, eligible, func() (string, error) {
			before := b.state.values.checksum()
			err := f(loop, results)
			if b.state.values.checksum() != before {
				err = invalidf("a hook of OnRankZero has changed a declared value on one rank only; run it on all ranks")
			}
			return "output", err
		})
		return err
	}
}

// An outcome is what one rank tells the others about its work. It is encoded with encoding/gob.
type outcome struct {
	Subject, Failure string
	Superseded       bool // the failure wraps ddp.ErrSuperseded
}

// A supersededError is the text of another rank's error that wraps ddp.ErrSuperseded.
type supersededError string

func (e supersededError) Error() string { return string(e) }
func (e supersededError) Unwrap() error { return ddp.ErrSuperseded }

// onOneRank calls f on the most senior of the ranks that pass true for eligible. If that rank dies, the next
// most senior one calls f. All ranks call onOneRank, and all get the results of f. f must return a subject that
// is not empty. The subject of the result is empty if no rank is eligible, or if this rank has left the job.
//
// It does not use Job.Save, which would tell a scheduler that a checkpoint has been written.
func (b *Backend) onOneRank(p purpose, eligible bool, f func() (subject string, err error)) (subject string, err error) {
	// The transaction is repeated if any rank fails. The chosen rank is then chosen again if it has survived, and
	// sends the outcome that it has kept in own instead of calling f a second time.
	var own, result outcome
	var ownErr error

	err = transact(b, p, eligible, func(r round[bool]) error {
		result = outcome{}
		chosen := r.SeniorAmong(func(rank int) bool { return r.notes[rank] })
		if chosen < 0 {
			return nil
		}

		if chosen == r.Group().Rank() && own.Subject == "" {
			if own.Subject, ownErr = f(); ownErr != nil {
				own.Failure = fmt.Sprintf("ddp/gomlx: rank %d: %v", r.LaunchRank(chosen), ownErr)
				own.Superseded = errors.Is(ownErr, ddp.ErrSuperseded)
			}
		}

		encoded, err := encode(own)
		if err != nil {
			return err
		}
		if encoded, err = r.broadcast(encoded, chosen); err != nil {
			return err
		}
		return decode(encoded, &result)
	})

	switch {
	case err != nil:
		return "", err
	case ownErr == nil && result.Superseded:
		return result.Subject, supersededError(result.Failure)
	case ownErr == nil && result.Failure != "":
		return result.Subject, errors.New(result.Failure)
	}
	return result.Subject, ownErr
}

// logOnLeader returns a logger that discards its output on all ranks but the leader. It is for messages that
// every rank would log alike.
func (b *Backend) logOnLeader() *slog.Logger {
	if b.job.IsLeader() {
		return b.control.Logger()
	}
	return slog.New(slog.DiscardHandler)
}
