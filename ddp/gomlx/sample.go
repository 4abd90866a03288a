package gomlx

import (
	"slices"

	"github.com/gomlx/gomlx/ml/train"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/mem"
)

// A LoadFunc returns new tensors that hold the given samples along their first axis. Their other
// dimensions, any scalars and tables, and the Spec must not depend on the indices. indices is never empty,
// and is valid only during the call.
//
// It is called for parts of a batch, and for some samples several times in a step. A sample must
// therefore depend only on its index and on loop.LoopStep, which can seed random augmentation.
type LoadFunc func(indices []int) (train.Batch, error)

// Sample returns a dataset that loads only this rank's part of each batch of the sampler. If a rank fails, the
// others load its samples. The sampler must be the same on all ranks, or the step fails with allreduce.ErrMismatch.
//
// The job keeps its place in the data separately for each store and each sampler, and does not derive it from
// the global step. RunEpochs starts with a new epoch, and other runs continue with the next batch.
//
// Sample checks that a sample does not depend on the others in its call of load. In the first 8 steps, every
// ddp.Config.CheckEvery steps and when a rank joins, each rank loads up to 32 samples of the batch three times:
// together, in halves and one by one. If the results differ, the step fails with allreduce.ErrInvalid. If they
// differ between ranks, it fails with allreduce.ErrMismatch. With a negative CheckEvery, only their shapes are
// compared.
//
// Pass the result directly to one of loop's Run methods, as with [Backend.Shard].
func (b *Backend) Sample(loop *train.Loop, sampler *ddp.Sampler, load LoadFunc) train.Dataset {
	l := &loader{load: load, checkEvery: b.job.Config().CheckEvery}
	name := sampler.String()
	return b.attach(&shardedDataset{loop: loop, name: name, key: name, seeks: true, open: func(d *shardedDataset) pass {
		return &sampledPass{dataset: d, sampler: sampler, loader: l}
	}})
}

// A sampledPass is a pass of Sample.
type sampledPass struct {
	dataset *shardedDataset
	sampler *ddp.Sampler
	loader  *loader
}

func (p *sampledPass) more() (bool, error) {
	return p.dataset.cursor().Batch < p.sampler.StepsPerEpoch(), nil
}

func (p *sampledPass) take() (*batch, error) {
	job := p.dataset.backend.Job()
	c := p.dataset.cursor()
	step := c.Epoch*p.sampler.StepsPerEpoch() + c.Batch
	indices := slices.Clone(p.sampler.Batch(step))

	// A rank that has no share of the batch still loads one sample. It needs the shapes, and the tensors that are
	// not divided, such as class weights.
	part := share(len(indices), job.Rank(), job.Size())
	due := p.loader.isDue(step, p.dataset.backend.justAdmitted)
	x, err := p.loader.begin(due, indices, part.First, max(part.End, 1))
	if err != nil {
		return nil, err
	}

	x.advice = "have different samplers, or their function returns different samples, shapes, scalars or tables; " +
		"pass the same size, batch size and seed to ddp.NewSampler on all ranks, pass what selects the data to " +
		"Backend.Resume, or use Backend.Shard if those tensors depend on the batch"
	x.checksum = func() (uint32, error) {
		// Each rank loads other rows, so the ranks compare the indices and the samples of a check.
		sum, err := x.checksumWithoutRows()
		return updateCRC32(sum^p.loader.checksum, mem.Of(indices).Bytes()), err
	}
	return x, nil
}

func (p *sampledPass) close() {}
