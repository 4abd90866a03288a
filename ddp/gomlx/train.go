package gomlx

import (
	"errors"
	"slices"

	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/optimizer"

	"github.com/ringo-ccl/ringo/ddp"
)

// TrainStep replaces trainer.TrainStep in a program without a train.Loop. All ranks pass the same whole
// batch, and divide it as with [Backend.Shard]. Like trainer.TrainStep, it takes ownership of the batch.
//
// A program that has called [Backend.Resume] starts each iteration of its loop with [Backend.Next]. Without that
// call, TrainStep returns allreduce.ErrInvalid, except in a hook. In other programs, TrainStep itself returns the
// errors of [ddp.Job.Next].
//
// Select the batches and end the loop by trainer.GlobalStep, or by values that were passed to Resume.
func (b *Backend) TrainStep(trainer *train.Trainer, data train.Batch) ([]*tensors.Tensor, error) {
	r, err := b.replicaOf(trainer)
	if err != nil {
		return nil, err
	}
	x, err := newSharedBatch(data)
	if err != nil {
		return nil, err
	}
	defer x.release()

	x.replica = r
	x.training = true
	x.advice = "have passed different batches to TrainStep; pass the whole batch on all ranks, and select it by " +
		"trainer.GlobalStep or by a counter that was passed to Backend.Resume"

	p := b.parentOfTrainStep()
	if _, err := b.beginCall(r, call{Kind: nextCall}, p); err != nil {
		return nil, err
	}
	nested := p != noParent
	if err := b.startStep(r, nested); err != nil {
		return nil, err
	}
	if !nested { // after this step, the adapter cannot know the program's next call
		defer func() { b.state.position.Call = call{} }()
	}

	placeholders, err := x.placeholders()
	if err != nil {
		return nil, err
	}
	results, err := trainer.TrainStep(placeholders)
	if err != nil {
		return nil, err
	}

	b.reportLoss(results, 0)
	return results, nil
}

func (b *Backend) parentOfTrainStep() parent {
	switch {
	case len(loopMethods()) > 0:
		return parentHook
	case b.state.declared:
		return parentIteration
	}
	return noParent
}

// errTrainsAfterStop is for a program that has got ddp.ErrStopped and still starts another run or step. It does
// not wrap ErrStopped, because such a program evidently treats that error as the normal end of a run, and would
// ignore it again.
var errTrainsAfterStop = invalidf("the job has stopped and cannot train any more; to end only one run, " +
	"return an error from a hook that runs on all ranks")

// errEndedElsewhere is the argument of adapter.Control.FailAfterClose.
var errEndedElsewhere = mismatchf("a rank has ended training and closed the job, but this one continues; to stop early, " +
	"decide alike on all ranks, and pass the values that decide it, such as counters or the best loss, to " +
	"Backend.Resume; to end all of the job's training from one rank, call Job.Stop")

// checkCanTrain returns an error if the job has stopped, or if this rank has left it.
func (b *Backend) checkCanTrain() error {
	if errors.Is(b.err, ddp.ErrStopped) {
		return errTrainsAfterStop
	}
	return b.err
}

// A parent says what a run or a TrainStep is nested in: a hook of another run, an iteration that Backend.Next
// has started, or nothing. A program cannot resume inside a hook or an iteration, so the adapter calls Job.Next
// only before steps that have no parent.
type parent uint8

const (
	noParent parent = iota
	parentHook
	parentIteration
)

// beginCall is calls.begin for any run or TrainStep, including one that has a parent.
func (b *Backend) beginCall(r *replica, own call, p parent) (continues bool, err error) {
	if err := b.checkCanTrain(); err != nil {
		return false, err
	}

	switch p {
	case noParent:
		return b.calls.begin(r, own)
	case parentIteration:
		if err := b.calls.continueIteration(); err != nil {
			return false, err
		}
	case parentHook:
	}

	s := &b.state
	s.position.Undeclared = s.position.Undeclared || !slices.Contains(s.stores, r.trainer.Store())
	return false, nil
}

// use makes r the replica of the coming step or evaluation.
func (b *Backend) use(r *replica) error {
	s := &b.state
	switched := r != s.replica
	s.replica = r

	switch {
	case s.declared: // Job.Next compares all declared stores
		return nil
	case !b.control.Started():
		return b.offerStep(r.trainer.Store())
	case switched:
		return r.checkIfDue()
	}
	return nil
}

// offerStep sets the job's step to the global step in store, which a checkpoint may have provided. At the
// start, the job copies the variables of the rank with the highest step, so all ranks get those of the latest
// checkpoint that any rank has loaded.
func (b *Backend) offerStep(store *model.Store) error {
	if store.GetVariable(globalStepPath) == nil {
		return nil
	}
	return b.control.SetStep(int(optimizer.GetGlobalStep(store)))
}

// startStep precedes each batch that trains r. nested reports whether its run or TrainStep has a parent.
func (b *Backend) startStep(r *replica, nested bool) error {
	if err := b.use(r); err != nil {
		return err
	}
	// Do not stop or admit ranks between the batches of one update. The trainer's count of accumulated batches is
	// not part of the state, so a rank that resumed here would update after the wrong batch.
	if nested || r.accumulating {
		return nil
	}
	return b.nextIfDue()
}

// nextIfDue calls next, with two exceptions. A joining rank has already made the call for its first step in
// Resume. And the job skips positions that are bad for resuming; see calls.isDue.
func (b *Backend) nextIfDue() error {
	if b.stepBegun || !b.calls.isDue() {
		return nil
	}

	b.calls.beforeNext()
	if !b.control.Started() {
		b.state.offer()
		b.saves.requestInitial()
	}
	return b.next()
}

// next calls Job.Next, and writes the checkpoints that are due. A joining rank does all of this in Resume.
func (b *Backend) next() error {
	b.saves.announce()

	admissions := b.control.Admissions()
	b.justAdmitted = !b.control.Started()
	b.err = b.job.Next(b.ctx, &b.state)
	b.justAdmitted = b.justAdmitted || b.control.Admissions() != admissions

	b.state.inbox.discard()
	b.stepBegun = b.err == nil

	stopped := errors.Is(b.err, ddp.ErrStopped)
	if b.err != nil && !stopped {
		return b.err
	}

	if b.state.loading {
		b.calls.rehash()
	}
	if stopped {
		return b.saves.stop()
	}
	return b.saves.beforeStep()
}

// endStep follows each batch that has trained r. updated reports whether it has changed the weights.
func (b *Backend) endStep(r *replica, updated bool) {
	r.accumulating = !updated
	b.calls.noteBatch(r)
	b.stepBegun = false
	b.justAdmitted = false
	if updated {
		b.job.EndStep()
	}
}
