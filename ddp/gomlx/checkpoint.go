package gomlx

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train"

	"github.com/ringo-ccl/ringo/ddp"
)

// Save replaces h.Save. It writes a checkpoint in GoMLX's format to h's directory, which the ranks must
// share. The checkpoint becomes visible only when it is complete. If h is nil, Save does nothing.
//
// All ranks must call Save together, between steps or after [ddp.ErrStopped]. The oldest rank writes, and
// another one if that one fails, so a nil error means that the checkpoint exists. See [ddp.Job.Save].
//
// The name of the checkpoint ends with [ddp.Job.Fence]. If the directory has one with a higher number, this
// process has been superseded, so Save writes nothing and returns an error.
//
// The ranks first compare the store that they are training, and return [ddp.ErrDiverged] if it differs.
// They also compare h's store if they have trained it since the latest rank joined.
//
// On a joining rank, Save has no effect before the first step, since the others made that call earlier.
func (b *Backend) Save(h *checkpoint.Handler) error {
	if h == nil {
		return nil
	}
	own, err := inspectForSaving(h)
	if err != nil {
		return err
	}
	if b.isJoining() {
		return b.state.err
	}

	// Job.Save compares only the store that ran last, so compare h's store here if it is another one. All
	// ranks decide alike: the handler keeps the store alive, so none has lost it to the garbage collector.
	trained := b.state.models.find(own.store)
	allHaveIt := trained != nil && trained.admissions == b.job.Admissions()
	if allHaveIt && own.store != b.state.replica.trainer.Store() {
		if err := b.job.Check(b.ctx, trained); err != nil {
			return err
		}
	}

	err = b.job.Save(b.ctx, b.currentVariables(), func() error { return b.write(own) })

	// Job.Save has cleared the job's request, which must remain for other directories.
	b.withdrawRequest(own.Dir())
	if len(b.requests) > 0 {
		b.job.RequestSave()
	}
	return err
}

// RequestSave has this rank save with h before the next step, or at the end of the run. With accumulated
// gradients, it waits for the next update. If h is nil, RequestSave does nothing.
//
// Other ranks need not make the same call, so it suits the hooks of a train.Loop, including those of
// train.PeriodicCallback, which may fire at different steps on different ranks. If several ranks request
// the same directory, the oldest of them writes, and another one if that one fails. The request is lost
// if they all fail or leave. If neither a step nor the end of a run follows, [Backend.Close] returns an
// error, so end a program with [Backend.Save].
//
// On a rank that joined later, RequestSave has no effect until that rank has received h's store.
func (b *Backend) RequestSave(h *checkpoint.Handler) error {
	if h == nil {
		return nil
	}
	own, err := inspectForSaving(h)
	if err != nil {
		return err
	}

	joinedLater := b.isJoining() || b.job.JoinedAt() > 0
	if joinedLater && !b.state.hasReceived(own.store) {
		return nil
	}

	b.withdrawRequest(own.Dir())
	b.requests = append(b.requests, own)
	b.job.RequestSave()
	return nil
}

func (b *Backend) withdrawRequest(dir string) {
	b.requests = slices.DeleteFunc(b.requests, func(h handler) bool { return h.Dir() == dir })
}

// dropRequests withdraws all requests. It returns an error if there were any, unless this rank has already
// learned that it is no longer part of the job.
func (b *Backend) dropRequests() error {
	dropped := b.requests
	b.requests = nil
	if len(dropped) == 0 || b.state.err != nil {
		return nil
	}
	return invalidf("the checkpoint in %s was not written, because no step followed RequestSave; "+
		"call Backend.Save after the last step, or after a hook has ended the run", dropped[0].Dir())
}

// SaveOnStepFn replaces h.SaveOnStepFn. It returns a hook that calls [Backend.RequestSave].
func (b *Backend) SaveOnStepFn(h *checkpoint.Handler) train.OnStepFn {
	return func(*train.Loop, []*tensors.Tensor) error { return b.RequestSave(h) }
}

// inspectForSaving is inspect for a handler that must be able to save.
func inspectForSaving(from *checkpoint.Handler) (handler, error) {
	h, err := inspect(from)
	switch {
	case err != nil:
		return h, err
	case h.Dir() == "":
		return h, invalidf("the checkpoint.Handler has no directory; call Dir when you build it")
	case h.keep == 0:
		return h, invalidf("%s keeps 0 checkpoints; pass at least 1 to Keep, or -1 for all", from)
	}
	return h, nil
}

// currentVariables returns the state of the trainer that ran last.
func (b *Backend) currentVariables() ddp.State {
	if b.state.replica == nil {
		return ddp.Tensors{}
	}
	return b.state.replica
}

// write saves a checkpoint from this rank.
func (b *Backend) write(h handler) error {
	if s := &b.state; s.models.isMissing(h.store) && !s.hasReceived(h.store) {
		return fmt.Errorf("save checkpoint in %s: %w", h.Dir(), errModelLost)
	}

	b.warnOfDirectSaves()
	err := h.write(b.job.Fence())
	b.saveCounts.record(b.state.models.handlers())

	if err != nil {
		return fmt.Errorf("save checkpoint in %s: %w", h.Dir(), err)
	}
	return nil
}

// warnOfDirectSaves logs the handlers whose own Save the program has called since the previous call. That
// method involves no backend, so it cannot be made to fail.
func (b *Backend) warnOfDirectSaves() {
	handlers := b.state.models.handlers()
	for _, h := range handlers {
		if b.saveCounts.hasChanged(h) && b.job.Size() > 1 {
			b.job.Logger().Warn("the program has called Save on a checkpoint.Handler, which can lose checkpoints in a job "+
				"with several ranks; pass the handler to Backend.Save, RequestSave or SaveOnStepFn", "directory", h.Dir())
		}
	}
	b.saveCounts.record(handlers)
}

// saveDue serves the calls of RequestSave on all ranks.
func (b *Backend) saveDue() error {
	anyRequest := false
	err := transact(b, forSaving, len(b.requests) > 0, func(r round[bool]) error {
		anyRequest = slices.Contains(r.notes, true)
		return nil
	})
	if err != nil {
		return err
	}

	// The job's request needs clearing even if the rank that made it has failed.
	if !anyRequest && !b.job.SaveRequested() {
		return nil
	}

	// Job.Save compares the variables and clears that request. It cannot write, because it would choose
	// the oldest rank, and only a rank that made a request knows the handler.
	if err := b.job.Save(b.ctx, b.currentVariables(), func() error { return nil }); err != nil {
		return err
	}

	for {
		served, err := b.serveRequest()
		if !served || err != nil {
			b.requests = nil
			return err
		}
	}
}

// serveRequest writes the first request of the oldest rank that has one, and reports whether there was any.
func (b *Backend) serveRequest() (served bool, err error) {
	const separator = "\x00"

	// The outcome is the directory, the separator and the text of any error. The writer remains the
	// oldest candidate for as long as it survives, so it writes only once.
	var own, outcome []byte
	err = transact(b, forSaving, len(b.requests) > 0, func(r round[bool]) (err error) {
		writer := r.SeniorAmong(func(rank int) bool { return r.notes[rank] })
		served = writer >= 0
		if !served {
			return nil
		}

		if writer == r.Group().Rank() && own == nil {
			h := b.requests[0]
			own = []byte(h.Dir() + separator)
			if err := b.write(h); err != nil {
				own = fmt.Appendf(own, "ddp/gomlx: rank %d: %v", r.LaunchRank(writer), err)
			}
		}
		outcome, err = r.broadcast(own, writer)
		return err
	})
	if !served || err != nil {
		return false, err
	}

	dir, failure, _ := strings.Cut(string(outcome), separator)
	b.withdrawRequest(dir)
	if failure != "" {
		return true, errors.New(failure)
	}
	return true, nil
}
