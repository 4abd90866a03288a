package gomlx

import (
	"fmt"
	"iter"
	"math/rand"

	"github.com/gomlx/gomlx/ml/dataset"
	"github.com/gomlx/gomlx/ml/train"
)

// An EpochFunc returns the batches of an epoch, counting from 0. They must be the same on all ranks and in every
// call, so seed any shuffling and augmentation with the epoch.
type EpochFunc = func(epoch int) train.Dataset

// Epochs returns an EpochFunc that returns source for every epoch. source must yield the same batches each
// time, or be a *dataset.InMemoryDataset. For an InMemoryDataset, the function seeds the shuffling with the
// epoch, and makes the dataset finite.
func Epochs(source train.Dataset) EpochFunc {
	return func(epoch int) train.Dataset {
		if inMemory, ok := source.(*dataset.InMemoryDataset); ok {
			inMemory.Infinite(false).WithRand(rand.New(rand.NewSource(int64(epoch))))
		}
		return source
	}
}

// Shard returns a dataset whose batches are those of data, divided among the ranks along their first axis. Pass
// it directly to one of loop's Run methods, which then return the errors of [ddp.Job.Next]. The batches of the
// result are only placeholders, so do not wrap it in other datasets. Apply transformations and prefetching
// inside data instead.
//
// A tensor that the graph uses as a table, such as class weights, goes to all ranks whatever its length. If the
// ranks have different batches, the step fails with allreduce.ErrMismatch.
//
// The job counts epochs across runs, separately for each store and each dataset. It identifies a dataset by the
// name of data(0). RunSteps and RunToGlobalStep go on to the next epoch when one ends. If the previous run has
// ended within an epoch, RunToGlobalStep continues that epoch, whereas RunEpochs and RunSteps start a new one.
//
// Every rank reads all batches. A rank that joins or resumes within an epoch rereads that epoch up to the
// current batch, while the other ranks wait. So do not use an endless epoch. With [Backend.Sample], a rank
// reads only its own samples, and rereads nothing.
func (b *Backend) Shard(loop *train.Loop, data EpochFunc) train.Dataset {
	name := data(0).Name()
	return b.attach(&shardedDataset{loop: loop, name: name, key: name, open: func(d *shardedDataset) pass {
		return &sharedPass{reader: reader{ctx: b.ctx, source: data(d.cursor().Epoch)}, dataset: d}
	}})
}

// A sharedPass is a pass of Shard. It keeps the checksum of the epoch's first batch in cursor.Order, so that a
// later pass can detect that the epoch has other data.
type sharedPass struct {
	reader
	dataset *shardedDataset
}

func (p *sharedPass) more() (bool, error) {
	if err := p.advance(); err != nil {
		return false, err
	}
	if isFirst := p.read == 1; isFirst {
		if err := p.seek(); err != nil {
			return false, err
		}
	}
	return p.ahead != nil, nil
}

// seek checks that the epoch's first batch matches the cursor, and then skips to the cursor's batch.
func (p *sharedPass) seek() (err error) {
	var order uint32
	if p.ahead != nil {
		if order, err = p.ahead.checksum(); err != nil {
			return err
		}
	}

	c := p.dataset.cursor()
	if c.Order != 0 && c.Order != order {
		return errOtherData
	}
	c.Order = order
	p.dataset.setCursor(c)

	if err := p.skipTo(c.Batch); err != nil {
		return err
	}
	if endsEarly := p.read <= c.Batch; endsEarly {
		return errOtherData
	}
	return nil
}

func (p *sharedPass) take() (*batch, error) {
	x := p.takeAhead()
	x.advice = fmt.Sprintf("have read different batches from dataset %q, so some samples would be skipped; let its "+
		"shuffling and augmentation depend only on the epoch; if batches depend on timing or on the step, load "+
		"independent samples by index with Backend.Sample; Backend.Concat is only for ranks that have no samples in "+
		"common, and adds up their batch sizes", p.source.Name())
	return x, nil
}

// ShardEval is [Backend.Shard] for the passes of a trainer that do not train: Trainer.Eval and
// norm.UpdateBatchNormAverages. All ranks must make these calls together, and all get the result of one
// process, even if some fail. Without ShardEval, each rank that makes them does all the work by itself.
//
// Each pass reads Epochs(source)(0). Between Resume and the interrupted call, a rank evaluates the whole
// dataset by itself, because the other ranks are past that evaluation.
func (b *Backend) ShardEval(trainer *train.Trainer, source train.Dataset) train.Dataset {
	return evalDataset{backend: b, trainer: trainer, source: source}
}

// An evalDataset is the result of ShardEval.
type evalDataset struct {
	backend *Backend
	trainer *train.Trainer
	source  train.Dataset
}

func (d evalDataset) Name() string { return d.source.Name() }

// ShortName implements train.HasShortName.
func (d evalDataset) ShortName() string {
	if source, ok := d.source.(train.HasShortName); ok {
		return source.ShortName()
	}
	const length = 3 // as GoMLX abbreviates other datasets
	return d.Name()[:min(len(d.Name()), length)]
}

func (d evalDataset) Iter() iter.Seq2[train.Batch, error] {
	return func(yield func(train.Batch, error) bool) {
		source := Epochs(d.source)(0)
		if d.backend.calls.isCatchingUp() { // any other ranks are past this evaluation
			source.Iter()(yield)
		} else if err := d.iterate(source, yield); err != nil {
			yield(train.Batch{}, err)
		}
	}
}

// iterate makes one pass. It returns nil if yield ends it.
func (d evalDataset) iterate(source train.Dataset, yield func(train.Batch, error) bool) error {
	b := d.backend
	r, err := b.replicaOf(d.trainer)
	if err != nil {
		return err
	}
	if err := b.use(r); err != nil {
		return err
	}

	batches := reader{ctx: b.ctx, source: source}
	defer batches.close()

	for {
		if err := batches.advance(); err != nil || batches.ahead == nil {
			return err
		}

		x := batches.takeAhead()
		x.replica = r
		x.advice = fmt.Sprintf("have read different batches from dataset %q; evaluate on the same data, in the same order", d.Name())
		placeholders, err := x.placeholders()
		if err != nil || !yield(placeholders, nil) {
			return err
		}
	}
}
