package gomlx

import (
	"bytes"
	"cmp"
	"fmt"
	"reflect"
	"slices"

	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/mem"
)

// Resume declares the state of the program, and loads it: from the other ranks if this one joins a running job,
// and otherwise from the latest checkpoint of saved, if there is one. Without Resume, no rank can join a running
// job, and the survivors of a failure finish alone.
//
// The state consists of the store of saved, further stores and pointers to Go values in more, and the position in
// the current run and in each dataset. Declare all that the program remembers, and every store that it trains:
//
//	var progress struct{ Epoch int }
//	err := backend.Resume(saved, &progress)
//	loop := train.NewLoop(trainer)
//	for ; progress.Epoch < epochs; progress.Epoch++ {
//		_, err = loop.RunEpochs(backend.Shard(loop, data), 1)
//	}
//
// saved may be nil, in which case the job survives only as long as one rank does. Otherwise each checkpoint of
// saved holds the whole state, and a stop writes one before it returns [ddp.ErrStopped]. Plain GoMLX can read these
// checkpoints. A checkpoint of plain GoMLX in that directory provides the initial variables.
//
// All ranks call Resume once, after building their checkpoint handlers and before creating loops. The ranks of a
// running job wait from then until the joining one takes its first step, so load data earlier.
//
// The program must then find its own way, by declared counters, to the call that was interrupted. That is either a
// [Backend.Next] or a run of a loop, which continues at the next batch. Until the program arrives, [Backend.Save] and
// hooks of [Backend.OnRankZero] do nothing, since those calls were made before. Changes to the stores are undone on
// arrival, for which the rank keeps a copy of the state in host memory. If the program arrives at another call, or
// with other values, that call returns [allreduce.ErrMismatch]. The job logs a warning when it starts a call that
// cannot be resumed.
//
// The values must change alike on all ranks, which is checked in each step. They are copied with encoding/gob, so
// the fields of a struct must be exported, and pointers among them must be nil at first. Copying replaces slices
// and maps. Of a store's hyperparameters, the state includes booleans, numbers, strings and slices of those.
//
// The state includes the learning rate, so a restart keeps a rate that a hook has lowered. To let a later launch
// change the rate, set the hyperparameter optimizer.ParamLearningRate before Resume, and pass its name to the handler's
// ExcludeParams. If its value differs from that of the launch that wrote the checkpoint, training continues from the
// same position at the new rate. Otherwise the checkpoint sets the hyperparameter too.
//
// Each job needs its own directory. Resume returns [ddp.ErrSuperseded] if another job has written the checkpoint
// since the launcher first started this one.
//
// Resume returns allreduce.ErrMismatch if the checkpoint is damaged or if the state does not fit the declaration.
// The rank then leaves the job, so it cannot overwrite the checkpoint. On a joining rank, Resume also returns the
// errors of [ddp.Job.Next].
func (b *Backend) Resume(saved *checkpoint.Handler, more ...any) error {
	s := &b.state
	if s.declared || b.job.Started() {
		return invalidf("Resume: call it once, before the first step")
	}
	if err := b.declare(saved, more); err != nil {
		return err
	}

	s.replica = nil // of an evaluation
	s.loading = true
	defer func() { s.loading = false }()

	if b.job.Joining() {
		if err := b.next(); err != nil {
			return err
		}
	} else if err := b.loadAtStart(); err != nil {
		return b.leave(err)
	}

	if saved != nil {
		s.stores[0].SetParam(resumedParam, true)
	}
	if err := b.calls.resume(); err != nil {
		return b.leave(err)
	}
	return nil
}

// declare checks and records the arguments of Resume.
func (b *Backend) declare(saved *checkpoint.Handler, more []any) error {
	var stores []*model.Store
	var own handler
	if saved != nil {
		var err error
		if own, err = inspectForSaving(saved); err != nil {
			return err
		}
		stores = append(stores, own.store)
	}

	var pointers values
	for i, argument := range more {
		if store, ok := argument.(*model.Store); ok && store != nil {
			if !slices.Contains(stores, store) {
				stores = append(stores, store)
			}
			continue
		}
		if err := checkValue(argument); err != nil {
			return invalidf("Resume: argument %d: %v", i+2, err)
		}
		pointers = append(pointers, reflect.ValueOf(argument))
	}

	b.state.declared = true
	b.state.stores = stores
	b.state.values = pointers
	b.saves.state = own
	if saved != nil {
		b.state.rates.own = launchRatesOf(own.store)
	}
	return nil
}

// loadAtStart gives all ranks of a new job the most advanced state that any of them has found.
func (b *Backend) loadAtStart() error {
	// If a rank left alone, the others would take that for a crash, and train from an older state.
	failure := b.loadCheckpoint()
	_, err := b.onOneRank(forResuming, failure != nil, func() (string, error) { return "checkpoint", failure })
	if err := cmp.Or(failure, err); err != nil {
		return err
	}

	b.state.offer()
	defer b.state.inbox.discard()
	return b.job.Sync(b.ctx, &b.state)
}

// loadCheckpoint loads the state from the latest checkpoint, if there is one.
func (b *Backend) loadCheckpoint() error {
	h := b.saves.state
	name, err := b.chooseCheckpoint()
	if err != nil {
		return err
	}
	if name == "" {
		err = checkFresh(b.saves.handlers())
	} else {
		err = b.loadNamed(name)
	}

	if err != nil || h.Handler == nil {
		return err
	}
	return b.job.Claim(h.Dir(), fenceOf(name))
}

// loadNamed loads the state from the checkpoint with the given name.
func (b *Backend) loadNamed(name string) error {
	h := b.saves.state
	var rates []any
	list, err := h.readState(name, b.state.inbox)
	if err == nil && list != nil {
		rates, err = b.state.loadWithRates(h, list)
	}
	if err != nil {
		return mismatchf("cannot resume from %s in %s: %v; to continue from an earlier checkpoint, remove the two "+
			"files of each later one; to start anew from its variables, read it with checkpoint.Load and save in another directory",
			name, h.Dir(), err)
	}

	if list == nil {
		b.logOnLeader().Warn("the checkpoint was written without Resume, so it provides only the variables", "checkpoint", name)
		return b.offerStep(h.store)
	}
	b.saves.hasState = true
	b.logOnLeader().Info("resuming from a checkpoint, which also sets the hyperparameters that the handler does not exclude",
		append([]any{"checkpoint", name}, rates...)...)
	return nil
}

// chooseCheckpoint returns the name of the checkpoint to resume from, or "" if there is none.
func (b *Backend) chooseCheckpoint() (string, error) {
	h := b.saves.state
	if h.Handler == nil {
		return "", nil
	}
	names, err := h.ListCheckpoints()
	if len(names) == 0 {
		return "", err
	}

	const inexact = "it was written while gradients were accumulating, or no declared counter records the work before it " +
		"(an iteration, a run that a hook has ended, or one of several runs)"
	latest := names[len(names)-1]
	names = slices.DeleteFunc(names, func(name string) bool { return labelOf(name) == inexactLabel })
	if len(names) == 0 {
		return "", mismatchf("cannot resume from %s in %s: %s; update a counter before Save or, to start anew from its "+
			"variables, read it with checkpoint.Load and save in another directory", latest, h.Dir(), inexact)
	}

	name := names[len(names)-1]
	if name != latest {
		b.logOnLeader().Warn("repeating the steps before the latest checkpoint", "checkpoint", latest, "cause", inexact)
	}
	return name, nil
}

// A backup is a copy of the state as Resume has loaded it. On its way to the interrupted run, a program repeats
// what it did before that run, such as loading pretrained variables or resetting an optimizer.
type backup []ddp.Tensor

func (s *state) backUp() (backup, error) {
	list, err := s.Tensors()
	for i, t := range list {
		list[i].Data = make([]byte, len(t.Data))
		mem.Copy(list[i].Data, t.Data)
	}
	return list, err
}

// revert loads a backup again, except for its position and for the learning rates that this launch changes.
func (s *state) revert(list backup) error {
	isNewRate := func(t ddp.Tensor) bool { return isRate(t.Name) && !isAuxiliary(t.Name) && s.rates.isNew(t.Name) }
	list = slices.DeleteFunc(list, isNewRate)

	current := map[string]variable{}
	for _, v := range s.variables() {
		current[v.name] = v
	}

	// Variables that are equal stay in place, which saves memory and copies to a device.
	for i := 1; i < len(list); i++ {
		t := &list[i]
		if v, found := current[t.Name]; found && v.equals(*t) {
			continue
		}

		data, err := s.inbox.allocate(*t)
		if err != nil {
			return err
		}
		mem.Copy(data, t.Data)
		t.Data = data
	}
	defer s.inbox.discard()

	position := s.position
	if err := s.load(list); err != nil {
		return fmt.Errorf("ddp/gomlx: %w: %w", allreduce.ErrMismatch, err)
	}
	s.position = position
	return nil
}

func (v variable) equals(other ddp.Tensor) bool {
	t, err := v.tensor()
	return err == nil && t.Type == other.Type && slices.Equal(t.Shape, other.Shape) && bytes.Equal(t.Data, other.Data)
}
