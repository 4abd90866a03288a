package gomlx

import (
	"iter"
	"math"

	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/train"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
)

// Shard returns a dataset whose batches are those of source, divided among the ranks along their first
// axis. Pass it directly to one of loop's Run methods, which then return the errors of [ddp.Job.Next].
// Its batches hold no data, so apply other transformations and prefetching to source instead.
//
// source must yield the same batches on all ranks, or the step fails with [allreduce.ErrMismatch]. If
// source is a shuffled *dataset.InMemoryDataset whose order differs, Shard gives it a common seed.
//
// Every rank reads all of source, and a joining rank reads up to the job's position in the current pass
// while the others wait. [Backend.Sample] avoids both.
func (b *Backend) Shard(loop *train.Loop, source train.Dataset) train.Dataset {
	return b.newDataset(loop, source.Name(), func(d *shardedDataset) pass { return newSharedPass(d, source) })
}

// ShardEval is [Backend.Shard] for the passes of a trainer that do not train: Trainer.Eval and
// norm.UpdateBatchNormAverages. All ranks must make these calls together, and all get the result of one
// process, even if some fail. Without ShardEval, each rank that makes them does all the work by itself.
func (b *Backend) ShardEval(trainer *train.Trainer, source train.Dataset) train.Dataset {
	return &shardedDataset{
		backend: b,
		name:    source.Name(),
		trainer: trainer,
		local:   source,
		open:    func(d *shardedDataset) pass { return newSharedPass(d, source) },
	}
}

// A LoadFunc returns new tensors that hold the given samples along their first axis. Their other
// dimensions, any scalars and the Spec must not depend on the indices. indices is never empty, and is
// valid only during the call.
type LoadFunc func(indices []int) (train.Batch, error)

// Sample returns a dataset that loads only this rank's part of the sampler's batch for loop.LoopStep.
// It continues at the right position after a checkpoint, on any number of ranks. If a rank fails, the
// others load its samples. The sampler must be the same on all ranks, or the step fails with
// [allreduce.ErrMismatch].
//
// Pass the result directly to one of loop's Run methods, as with [Backend.Shard]. For RunEpochs, a pass
// ends with the sampler's epoch. Otherwise the dataset is endless.
func (b *Backend) Sample(loop *train.Loop, sampler *ddp.Sampler, load LoadFunc) train.Dataset {
	return b.newDataset(loop, "sampler", func(d *shardedDataset) pass {
		return &sampledPass{dataset: d, sampler: sampler, load: load}
	})
}

// Concat returns a dataset for ranks that each read data of their own. The batch of a step is the
// concatenation of the next batch of each rank's own, in the order of the ranks, so the batch size
// grows with their number. The batches may differ in length, but not in their other dimensions or their
// scalars. A pass ends when all ranks have reached the end of theirs.
//
// No other rank can read the data of a rank that fails. The step is repeated without it, the rest of its
// pass is missing from training, and a warning is logged. A joining rank skips as many batches as the
// others have taken in the current pass. To fail instead, set the job's MinSize to its size.
//
// Pass the result directly to one of loop's Run methods, as with [Backend.Shard].
func (b *Backend) Concat(loop *train.Loop, own train.Dataset) train.Dataset {
	return b.newDataset(loop, own.Name(), func(d *shardedDataset) pass { return newConcatPass(d, own) })
}

// TrainStep replaces trainer.TrainStep in a program without a train.Loop. All ranks pass the same whole
// batch, and divide it as with [Backend.Shard]. Like trainer.TrainStep, it takes ownership of the batch.
// It also returns the errors of [ddp.Job.Next].
//
// A rank that joins a running job takes part in the job's step with its first call, whose batch is
// ignored. That call advances trainer.GlobalStep, so select the batches and end the loop by that, or by
// a counter that was passed to [Backend.Register].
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
		"trainer.GlobalStep or by a counter that was passed to Backend.Register"
	if err := b.startTrainStep(x); err != nil {
		return nil, err
	}

	placeholders, err := x.placeholders()
	if err != nil {
		return nil, err
	}
	return trainer.TrainStep(placeholders)
}

func (b *Backend) startTrainStep(x *batch) error {
	s := &b.state
	joining := b.isJoining()
	if err := b.enter(x.replica, false); err != nil {
		return err
	}

	admissions := b.job.Admissions()
	s.batch = x
	err := b.prepare(x.replica, true)
	s.batch = nil
	if err != nil {
		return err
	}

	if b.job.Finished() && b.job.JoinedAt() > 0 && len(s.registered) == 0 {
		return b.leave(mismatchf("other ranks have finished, but this one joined later and continues; " +
			"end the loop by trainer.GlobalStep or by a counter that was passed to Backend.Register"))
	}

	// Ranks that have just joined get no rows, so the parts of the others are not known yet.
	if admitted := b.job.Admissions() != admissions; !admitted && !joining {
		x.expected = share(x.header.Rows, b.job.Rank(), b.job.Size())
	}
	if !joining {
		return nil
	}

	if err := b.checkResumable(true); err != nil {
		return err
	}
	return x.adoptHeader(s.position.Header)
}

// A cursor is the position of a loop and of its dataset.
type cursor struct {
	Step, StartStep, EndStep, Epoch int

	Repeats int   // the passes over the same source that directly preceded this one
	Seed    int64 // that the source was given for this pass, or 0
	Batch   int   // the batches of this pass that precede the current one
}

// A pass is one iteration over the data of a shardedDataset.
type pass interface {
	// more reports whether there may be another batch. It does not communicate.
	more() (bool, error)
	// take returns the batch at the dataset's cursor, which may have moved since more, or nil at the end.
	take() (*batch, error)
	close()
}

// A shardedDataset yields placeholders for the batches of its passes.
type shardedDataset struct {
	backend *Backend
	name    string
	trainer *train.Trainer
	open    func(*shardedDataset) pass

	loop  *train.Loop   // nil for ShardEval
	local train.Dataset // the source of ShardEval

	cursor   cursor
	running  bool // loop has started a run on this dataset
	byEpochs bool // that run is RunEpochs
	busy     bool // a pass is in progress

	// In the previous pass, the number of batches, and those that preceded this rank's first step.
	batches, skipped int
}

// loopKey identifies the adapter's hooks and its entry in train.Loop.SharedData.
const loopKey = "ringo"

func (b *Backend) newDataset(loop *train.Loop, name string, open func(*shardedDataset) pass) train.Dataset {
	if loop.SharedData[loopKey] == nil {
		hooks := &loopHooks{}
		loop.SharedData[loopKey] = hooks
		loop.OnStart(loopKey, math.MinInt, hooks.start)
		loop.OnEnd(loopKey, math.MaxInt, hooks.end)
	}
	return &shardedDataset{backend: b, name: name, trainer: loop.Trainer, loop: loop, open: open}
}

// loopHooks tells a dataset when a loop starts and ends a run on it.
type loopHooks struct{ current *shardedDataset }

func (h *loopHooks) start(loop *train.Loop, data train.Dataset) error {
	if h.current != nil { // the previous run has failed
		h.current.running = false
	}

	d, ok := data.(*shardedDataset)
	if !ok || d.loop != loop {
		return invalidf("dataset %q is not the result of Backend.Shard, Sample or Concat for this loop; "+
			"apply them last, after other transformations and prefetching", data.Name())
	}
	r, err := d.backend.replicaOf(d.trainer)
	if err != nil {
		return err
	}

	h.current = d
	d.running = true
	d.byEpochs = loop.EndStep < 0
	d.skipped = 0
	return d.backend.enter(r, true)
}

// end completes a save that the program's hooks have requested in the last step.
func (h *loopHooks) end(*train.Loop, []*tensors.Tensor) error {
	b := h.current.backend
	h.current.running = false
	h.current = nil
	if !b.job.Started() || b.isJoining() { // the run had no batches
		return nil
	}

	requested := false
	own := note{flag: b.checkpoints.requested}
	err := b.job.Exchange(b.ctx, own.encode(), func(_ *allreduce.Group, all []ddp.Note) error {
		requested = decodeNotes(all).anyFlag()
		return nil
	})
	if err != nil || !requested {
		return err
	}
	return b.checkpoints.saveDue(b.state.replica)
}

func (d *shardedDataset) Name() string { return d.name }

// ShortName implements train.HasShortName.
func (d *shardedDataset) ShortName() string {
	if source, ok := d.local.(train.HasShortName); ok {
		return source.ShortName()
	}
	return d.name[:min(len(d.name), 3)]
}

func (d *shardedDataset) Iter() iter.Seq2[train.Batch, error] {
	return func(yield func(train.Batch, error) bool) {
		if err := d.iterate(yield); err != nil {
			yield(train.Batch{}, err)
		}
	}
}

// iterate makes one pass. It returns nil if yield ends it.
func (d *shardedDataset) iterate(yield func(train.Batch, error) bool) error {
	b := d.backend
	training := d.loop != nil
	if d.busy || training && !d.running {
		return invalidf("the result of Shard, Sample or Concat can be read only by its loop; " +
			"evaluate on the original dataset or on the result of ShardEval")
	}
	d.busy = true
	defer func() { d.busy = false }()

	if !training && b.isJoining() {
		// The other ranks made this evaluation before their first step, when the model was as it is here.
		d.local.Iter()(yield)
		return nil
	}

	r, err := b.replicaOf(d.trainer)
	if err != nil {
		return err
	}
	if err := d.correctEndStep(); err != nil {
		return err
	}

	d.cursor = cursor{}
	p := d.open(d)
	defer p.close()

	for ; ; d.cursor.Batch++ {
		x, err := d.next(p, r)
		if x == nil {
			d.batches = d.cursor.Batch
			return err
		}

		x.replica = r
		x.training = training
		placeholders, err := x.placeholders()
		if err != nil || !yield(placeholders, nil) {
			return err
		}
	}
}

// next returns the next batch of p, or nil at its end.
func (d *shardedDataset) next(p pass, r *replica) (*batch, error) {
	if more, err := p.more(); err != nil || !more {
		return nil, err
	}

	var err error
	if d.loop != nil {
		err = d.startStep(r)
	} else {
		err = d.backend.prepare(r, false)
	}
	if err != nil {
		return nil, err
	}
	return p.take()
}

// startStep prepares a training step, and moves the loop to the job's position.
func (d *shardedDataset) startStep(r *replica) error {
	b, loop := d.backend, d.loop
	position := &b.state.position
	joining := b.isJoining()

	if b.state.received == nil {
		d.cursor.Step = loop.LoopStep
		d.cursor.StartStep = loop.StartStep
		d.cursor.EndStep = loop.EndStep
		d.cursor.Epoch = loop.Epoch
		position.Cursor = d.cursor
	}
	if err := b.prepare(r, true); err != nil {
		return err
	}

	d.cursor = position.Cursor
	loop.LoopStep = d.cursor.Step
	loop.StartStep = d.cursor.StartStep
	loop.EndStep = d.cursor.EndStep
	loop.Epoch = d.cursor.Epoch

	if !joining {
		return nil
	}
	d.skipped = d.cursor.Batch
	return b.checkResumable(false)
}

// correctEndStep repairs the last step, which RunEpochs has just extrapolated from the part of the
// previous epoch that this rank saw. Learning rate schedules depend on it.
func (d *shardedDataset) correctEndStep() error {
	seen, skipped := d.batches-d.skipped, d.skipped
	d.skipped = 0
	if !d.byEpochs || skipped == 0 || seen == 0 {
		return nil
	}

	loop := d.loop
	remainingEpochs := (loop.EndStep - loop.LoopStep) / seen
	loop.EndStep += remainingEpochs * skipped

	v := d.trainer.Store().GetVariable(model.JoinPath(train.TrainerAbsoluteScope, train.TrainLastStepVarName))
	return v.SetValue(tensors.FromScalar(int64(loop.EndStep)))
}
