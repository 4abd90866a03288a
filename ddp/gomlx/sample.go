package gomlx

import (
	"slices"

	"github.com/gomlx/gomlx/ml/train"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/mem"
)

// A LoadFunc returns new tensors that hold the given samples along their first axis. Their other
// dimensions, any scalars and the Spec must not depend on the indices. indices is never empty, and is
// valid only during the call.
type LoadFunc func(indices []int) (train.Batch, error)

// Sample returns a dataset that loads only this rank's part of the sampler's batch for loop.LoopStep.
// It continues at the right position after a checkpoint, on any number of ranks. If a rank fails, the
// others load its samples. The sampler must be the same on all ranks, or the step fails with
// allreduce.ErrMismatch.
//
// Pass the result directly to one of loop's Run methods, as with [Backend.Shard]. For RunEpochs, a pass
// ends with the sampler's epoch. Otherwise the dataset is endless.
func (b *Backend) Sample(loop *train.Loop, sampler *ddp.Sampler, load LoadFunc) train.Dataset {
	b.state.models.unverifiedData = true
	return b.newDataset(loop, "sampler", func(d *shardedDataset) pass {
		return &sampledPass{dataset: d, sampler: sampler, load: load}
	})
}

// A sampledPass is a pass of Sample.
type sampledPass struct {
	dataset *shardedDataset
	sampler *ddp.Sampler
	load    LoadFunc
}

func (p *sampledPass) more() (bool, error) {
	d := p.dataset
	if !d.byEpochs || d.cursor.Batch == 0 { // a new pass may start at the boundary that ended the last one
		return true, nil
	}

	epochEnds := d.loop.LoopStep%p.sampler.StepsPerEpoch() == 0
	return !epochEnds, nil
}

func (p *sampledPass) take() (*batch, error) {
	job := p.dataset.backend.job
	indices := slices.Clone(p.sampler.Batch(p.dataset.loop.LoopStep))

	x := &batch{
		header:   header{Rows: len(indices)},
		expected: share(len(indices), job.Rank(), job.Size()),
		advice: "have different samplers, or their function returns different shapes or scalars; " +
			"pass the same size, batch size and seed to ddp.NewSampler on all ranks",
		load: func(first, end int) (train.Batch, error) { return p.load(slices.Clone(indices[first:end])) },
	}
	x.checksum = func() (uint32, error) {
		// Each rank loads other rows, so the ranks compare the indices instead.
		sum, err := x.checksumOf(withoutRows)
		return updateCRC32(sum, mem.Of(indices).Bytes()), err
	}

	// A rank without rows loads one to learn the shapes.
	if err := x.fetch(x.expected.First, max(x.expected.End, 1)); err != nil {
		return nil, err
	}
	return x, nil
}

func (p *sampledPass) close() {}
