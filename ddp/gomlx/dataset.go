package gomlx

import (
	"errors"
	"iter"
	"math"
	"slices"

	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/train"
)

// A cursor is the position of the next batch in a dataset. It is part of the state.
type cursor struct {
	Epoch, Batch int
	Order        uint32 // with Shard, the checksum of the epoch's first batch; 0 until it is known
}

func (c cursor) nextEpoch() cursor { return cursor{Epoch: c.Epoch + 1} }

// A pass reads one epoch of a shardedDataset, starting at the dataset's cursor.
type pass interface {
	// more reports whether there is another batch. It is called before the step starts. Its first call returns
	// errOtherData if the epoch's data differs from the data to which the cursor refers.
	more() (bool, error)
	// take returns the next batch. It is called after Job.Next, which may have changed the ranks. It returns nil
	// if the pass has ended after all, because the last rank with data has left.
	take() (*batch, error)
	close()
}

var errOtherData = errors.New("the epoch has other data")

// A shardedDataset is the result of Shard, Sample or Concat. The batches that it yields to the loop consist of
// placeholders, which have the shapes of the whole batch but no data.
type shardedDataset struct {
	backend *Backend
	loop    *train.Loop
	name    string
	key     string // the key of its cursor in storeRecord.cursors
	open    func(*shardedDataset) pass
	seeks   bool // a pass starts at any batch without reading the earlier ones

	hooks *loopHooks // of loop
	run   *run       // from the start of a run until its end
}

// A run is one call of a loop on a shardedDataset.
type run struct {
	replica *replica
	call    *call // points into the state's position, unless the run is nested
	nested  bool  // it belongs to the step of a hook, or to an iteration

	continues bool // it continues an interrupted run, and is still in its first pass
	reached   bool // see calls.end
	busy      bool // a pass is in progress

	// These describe the previous pass of RunEpochs, for countEpochs and correctEndStep. batches is the length of
	// its epoch, and skipped is the number of batches that had been trained before the interruption.
	batches, skipped int
	wasFinished      bool // that pass has only repeated the end of a finished run
}

func (d *shardedDataset) cursor() cursor     { return d.run.replica.record().cursors[d.key] }
func (d *shardedDataset) setCursor(c cursor) { d.run.replica.record().cursors[d.key] = c }

// loopKey identifies the adapter's hooks and its entry in train.Loop.SharedData.
const loopKey = "ringo"

// attach completes d, and adds the adapter's hooks to its loop.
func (b *Backend) attach(d *shardedDataset) train.Dataset {
	loop := d.loop
	hooks, found := loop.SharedData[loopKey].(*loopHooks)
	if !found {
		hooks = &loopHooks{}
		loop.SharedData[loopKey] = hooks

		// These priorities put the adapter's hooks before and after those of the program.
		loop.OnStart(loopKey, math.MinInt, hooks.beforeStart)
		loop.OnStart(loopKey, math.MaxInt, hooks.afterStart)
		loop.OnStep(loopKey, math.MinInt, hooks.afterStep)
		loop.OnEnd(loopKey, math.MinInt, hooks.beforeEnd)
		loop.OnEnd(loopKey, math.MaxInt, hooks.afterEnd)
	}

	d.backend = b
	d.hooks = hooks
	return d
}

// loopHooks tracks the dataset of the run that is in progress.
type loopHooks struct{ current *shardedDataset }

func (h *loopHooks) beforeStart(loop *train.Loop, data train.Dataset) error {
	h.current = nil // a run that fails does not call the hooks of its end

	d, ok := data.(*shardedDataset)
	if !ok || d.loop != loop {
		return invalidf("dataset %q is not the result of Backend.Shard, Sample or Concat for this loop; "+
			"apply them last, after other transformations and prefetching", data.Name())
	}
	if err := d.start(); err != nil {
		return err
	}

	h.current = d
	return nil
}

func (h *loopHooks) afterStart(loop *train.Loop, _ train.Dataset) error {
	d := h.current
	if !d.run.continues {
		return nil
	}
	if err := d.backend.calls.arrive(d.run.replica); err != nil {
		return err
	}
	return d.setEndStep(loop.EndStep)
}

func (h *loopHooks) afterStep(loop *train.Loop, results []*tensors.Tensor) error {
	d := h.current
	c := d.cursor()
	c.Batch++
	d.setCursor(c)
	d.run.call.Step = loop.LoopStep + 1

	d.backend.reportLoopStep(loop, results)
	return nil
}

func (h *loopHooks) beforeEnd(loop *train.Loop, results []*tensors.Tensor) (err error) {
	r := h.current.run
	if r.nested {
		return nil
	}
	if err := h.current.countEpochs(); err != nil {
		return err
	}

	r.reached = r.call.Kind == runToGlobalStep && int(loop.Trainer.GlobalStep()) >= r.call.Target
	if r.call.Results, err = columnsOf(results); err != nil {
		return err
	}
	b := h.current.backend
	if err := b.calls.end(finished, r.reached); err != nil || r.reached {
		return err
	}

	// Write the requested checkpoints before the program's OnEnd hooks run. A program that resumes from such a
	// checkpoint runs those hooks again, so it must not contain their changes.
	return b.saves.endRun()
}

func (h *loopHooks) afterEnd(*train.Loop, []*tensors.Tensor) error {
	d, r := h.current, h.current.run
	h.current = nil
	d.run = nil

	if r.nested {
		return nil
	}

	// RunToGlobalStep returns at once if its target has been reached, so a program that resumes would not run the
	// OnEnd hooks again. The checkpoint must therefore include their changes to the declared values.
	if r.reached {
		if err := d.backend.calls.noteEnd(); err != nil {
			return err
		}
	}
	return d.backend.saves.endRun()
}

// start begins a run, and moves the loop to the step at which it was interrupted, if it was.
func (d *shardedDataset) start() (err error) {
	b, loop := d.backend, d.loop
	own, depth := describeRun(loop)
	own.Dataset = d.key

	p := b.parentOfRun(depth)
	r := &run{call: &own, nested: p != noParent}
	if r.replica, err = b.replicaOf(loop.Trainer); err != nil {
		return err
	}
	if r.continues, err = b.beginCall(r.replica, own, p); err != nil {
		return err
	}
	if !r.nested {
		r.call = &b.state.position.Call
	}
	d.run = r

	if r.continues {
		d.moveLoop()
		return nil
	}

	// In plain GoMLX, each run starts a new epoch. RunToGlobalStep continues the current epoch instead. Otherwise,
	// training to step 100 and then to step 200 would skip samples that one run to step 200 uses.
	keepsPlace := own.Kind == runToGlobalStep || (own.Kind == runSteps && d.seeks)
	if c := d.cursor(); c.Batch > 0 && !keepsPlace {
		d.setCursor(c.nextEpoch())
	}
	return nil
}

// parentOfRun returns the parent of a run that is starting. See describeRun for depth.
func (b *Backend) parentOfRun(depth int) parent {
	if depth > 1 {
		return parentHook
	}
	if !b.calls.includesRun() {
		return noParent
	}

	b.innerRunNotice.Do(func() {
		b.logOnLeader().Info("this run is part of the iteration that Next has started, so stops, joining ranks and the " +
			"checkpoints of hooks wait for its end; if it starts a new stage, first count that in a declared integer and call Save")
	})
	return parentIteration
}

// describeRun returns the call that is starting loop, and the number of runs in progress, including that one.
func describeRun(loop *train.Loop) (own call, depth int) {
	own = call{Kind: runSteps, Start: loop.StartStep, Step: loop.StartStep, End: loop.EndStep}

	methods := loopMethods()
	switch {
	case loop.EndStep < 0: // RunEpochs does not know its last step yet
		own.Kind = runEpochs
	case len(methods) > 1 && methods[1] == "RunToGlobalStep": // it calls RunSteps with the steps that remain
		own.Kind = runToGlobalStep
		own.Target = int(loop.Trainer.GlobalStep()) + loop.EndStep - loop.StartStep
	}

	for _, name := range methods {
		if name != "RunToGlobalStep" {
			depth++
		}
	}
	return own, depth
}

// loopMethods returns the names of the Run methods of train.Loop that are on the stack, the innermost first.
// The result is empty unless the caller is inside a run, as a hook is. The adapter has to inspect the stack,
// because GoMLX does not tell a hook which method has called it. It could not keep a flag for a run in progress
// either, because no hook is called when a run fails.
func loopMethods() (names []string) {
	const prefix = gomlxModule + "/ml/train.(*Loop)."
	methods := []string{"RunSteps", "RunEpochs", "RunToGlobalStep"}

	for _, caller := range callers() {
		if i := slices.IndexFunc(methods, func(name string) bool { return caller == prefix+name }); i >= 0 {
			names = append(names, methods[i])
		}
	}
	return names
}

// moveLoop prepares the loop for the rest of an interrupted run.
func (d *shardedDataset) moveLoop() {
	loop, c := d.loop, d.run.call
	loop.LoopStep = c.Step
	loop.EndStep = c.End

	if c.Status == finished {
		if c.Kind == runSteps {
			d.backend.logOnLeader().Warn("the checkpoint has completed this call of RunSteps; to train further, use RunToGlobalStep",
				"step", c.Step)
		}
		loop.LoopStep-- // see repeatEnd
	}

	// RunSteps begins counting at StartStep, so StartStep must be the next step for now. enterRun restores its
	// original value once the loop has begun.
	loop.StartStep = loop.LoopStep
}

// enterRun completes moveLoop, once GoMLX has initialized its counters.
func (d *shardedDataset) enterRun() {
	c := d.run.call
	c.Status = running
	d.loop.StartStep = c.Start
	if c.Kind == runEpochs {
		d.loop.Epoch = c.Epochs
	}
}

// repeatEnd replaces the first pass of a run that had already finished when the checkpoint was written.
// moveLoop has set the loop back by one step, and repeatEnd takes that step without training, to give the loop
// the saved results. It also sets RunEpochs back by one epoch. The loop is then at the end of its last step and
// epoch, and RunEpochs continues if the program has asked for more epochs than before.
func (d *shardedDataset) repeatEnd(yield func(train.Batch, error) bool) {
	r := d.run
	d.enterRun()
	if r.call.Kind == runEpochs {
		d.loop.Epoch--
	}

	r.continues = false
	r.wasFinished = true
	repeatResults(d.loop, r.call.Results, yield)
}

func (d *shardedDataset) Name() string { return d.name }

func (d *shardedDataset) Iter() iter.Seq2[train.Batch, error] {
	return func(yield func(train.Batch, error) bool) {
		r := d.run
		if d.hooks.current != d || r.busy {
			yield(train.Batch{}, invalidf("the result of Shard, Sample or Concat can be read only by its loop; "+
				"evaluate on the original dataset or on the result of ShardEval"))
			return
		}

		r.busy = true
		defer func() { r.busy = false }()
		if err := d.iterate(yield); err != nil {
			d.backend.calls.datasetFailed = !r.nested
			// The program may retry the run. Include what the hooks of the last step have changed in the checksum, so
			// that those changes do not make the retry look like a different call.
			d.backend.calls.rehash()
			yield(train.Batch{}, err)
		}
	}
}

// iterate yields the rest of an epoch for RunEpochs, and otherwise epochs without end.
func (d *shardedDataset) iterate(yield func(train.Batch, error) bool) error {
	r := d.run
	if r.continues && r.call.Status == finished {
		d.repeatEnd(yield)
		return nil
	}
	if r.continues {
		d.enterRun()
	}
	if err := d.countEpochs(); err != nil {
		return err
	}
	if err := d.correctEndStep(); err != nil {
		return err
	}

	for {
		first := d.cursor()
		complete, err := d.readEpoch(yield)

		// A new run may use other data under the name of an earlier dataset. The cursor does not apply to that data,
		// so the run starts a new epoch, as it would in plain GoMLX.
		if errors.Is(err, errOtherData) && !r.continues {
			d.setCursor(first.nextEpoch())
			continue
		}
		if errors.Is(err, errOtherData) {
			return d.backend.leave(mismatchf("cannot resume at batch %d of epoch %d, because dataset %q has other data now; "+
				"keep the data and the batch size, and let the batches depend only on the epoch", first.Batch, first.Epoch, d.name))
		}
		if !complete {
			return err
		}

		last := d.cursor()
		d.setCursor(last.nextEpoch())
		r.continues = false
		if r.call.Kind == runEpochs {
			r.call.Epochs++
			r.batches = last.Batch
			r.skipped = first.Batch
			return nil
		}
		if isEmpty := last.Batch == 0; isEmpty { // GoMLX returns an error for an empty dataset
			return nil
		}
	}
}

// readEpoch yields the batches from the cursor on. It reports whether it has reached the end of the epoch.
func (d *shardedDataset) readEpoch(yield func(train.Batch, error) bool) (complete bool, err error) {
	p := d.open(d)
	defer p.close()

	for {
		if more, err := p.more(); err != nil || !more {
			return err == nil, err
		}
		if err := d.startStep(); err != nil {
			return false, err
		}
		x, err := p.take()
		if x == nil {
			return err == nil, err
		}

		x.replica = d.run.replica
		x.training = true
		x.loopStep = d.loop.LoopStep
		placeholders, err := x.placeholders()
		if err != nil {
			return false, err
		}
		if !yield(placeholders, nil) {
			d.leaveRun()
			return false, nil
		}
	}
}

func (d *shardedDataset) startStep() error {
	b, loop, r := d.backend, d.loop, d.run
	r.call.End = loop.EndStep
	b.calls.rehash()

	isFirst := loop.LoopStep-loop.StartStep < max(loop.Trainer.NumAccumulatingSteps(), 1)
	if isFirst && !r.replica.accumulating && train.NewLoop(loop.Trainer).LoopStep != loop.LoopStep {
		r.call.Obstacle = "the step of the loop is not the global step, at which a new loop would start; " +
			"create a loop just before each run"
	}
	return b.startStep(r.replica, r.nested)
}

// leaveRun is called when the loop stops asking for batches. If that happens before the run's last step, a step
// or a hook has failed, and leaveRun records the run as aborted.
func (d *shardedDataset) leaveRun() {
	isComplete := d.run.call.Kind != runEpochs && d.loop.LoopStep >= d.loop.EndStep
	if isComplete || d.run.nested {
		return
	}

	// withinRun is still set if the first step after a checkpoint has not executed. GoMLX has then failed to build
	// it, for example because a variable has another shape. The run returns GoMLX's error.
	if d.backend.calls.withinRun {
		_ = d.backend.leave(mismatchf("the first step after the checkpoint has failed; resume with the same model"))
		return
	}

	if err := d.backend.calls.end(aborted, false); err != nil {
		_ = d.backend.leave(err) // the run has its error already, and the next call returns this one
	}
}

// countEpochs works out the number of epochs that the program has passed to RunEpochs, which GoMLX does not
// expose. After each pass, RunEpochs sets EndStep to the current step plus the remaining epochs times the
// batches of that pass, and countEpochs inverts this formula. It returns an error if a resumed run has fewer
// epochs than the interrupted one had.
func (d *shardedDataset) countEpochs() error {
	loop, r := d.loop, d.run
	seen := r.batches - r.skipped
	if seen == 0 {
		return nil
	}

	all := loop.Epoch + (loop.EndStep-loop.LoopStep)/seen
	if all < r.call.AllEpochs {
		return d.backend.leave(mismatchf("the interrupted call of RunEpochs had %d epochs, and now has %d; "+
			"pass the same number, since the run continues in the epoch that it had reached", r.call.AllEpochs, all))
	}
	r.call.AllEpochs = all
	return nil
}

// correctEndStep repairs the loop's EndStep after the first pass of a resumed RunEpochs. Learning rate
// schedules depend on it.
//
// RunEpochs estimates EndStep from the length of its previous pass. Suppose that an epoch has 100 batches, the
// run has resumed at batch 70, and two more epochs remain. RunEpochs has seen 30 batches, and expects 60 more
// steps. correctEndStep adds 2 × 70.
func (d *shardedDataset) correctEndStep() error {
	loop, r := d.loop, d.run
	seen, skipped := r.batches-r.skipped, r.skipped
	wasFinished := r.wasFinished
	r.batches = 0
	r.skipped = 0
	r.wasFinished = false

	switch {
	case skipped == 0 && !wasFinished:
		return nil
	case seen == 0:
		return d.setEndStep(-1) // as in the first epoch
	}
	remainingEpochs := (loop.EndStep - loop.LoopStep) / seen
	return d.setEndStep(loop.EndStep + remainingEpochs*skipped)
}

// setEndStep sets the loop's field, and the variable through which graphs read it.
func (d *shardedDataset) setEndStep(end int) error {
	d.loop.EndStep = end
	v := d.loop.Trainer.Store().GetVariable(lastStepPath)
	return v.SetValue(tensors.FromScalar(int64(end)))
}
