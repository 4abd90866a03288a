package gomlx

import (
	"context"
	"errors"
	"io"
	"strings"

	"github.com/gomlx/gomlx/pkg/core/shapes"
	"github.com/gomlx/gomlx/pkg/core/tensors"
	ml "github.com/gomlx/gomlx/pkg/ml/context"
	"github.com/gomlx/gomlx/pkg/ml/train"
	"github.com/gomlx/gomlx/pkg/ml/train/metrics"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/reduce"
)

// Eval is like trainer.Eval, but divides the batches of source among the ranks. It returns the values
// of trainer.EvalMetrics, which must be means over the samples. Every sample counts exactly once, even
// if ranks fail. All ranks first adopt rank 0's non-trainable variables, such as batch normalization
// averages, so that the result describes the model that rank 0 saves.
//
// All ranks must call Eval at the same step, with a dataset that yields the same batches. Otherwise use
// trainer.Eval, which does not communicate.
func (b *Backend) Eval(trainer *train.Trainer, source train.Dataset) ([]float64, error) {
	for _, m := range trainer.EvalMetrics() {
		if _, ok := m.(*metrics.MeanMetric); !ok {
			return nil, unsupportedf("metric %q is not a mean; use Trainer.Eval", m.Name())
		}
	}
	sums := make([]float64, 1+len(trainer.EvalMetrics())) // the first counts the samples
	var same, sameModel bool
	err := b.job.Do(b.ctx, func(g *allreduce.Group) error {
		if err := b.broadcastLocalVariables(g); err != nil {
			return err
		}
		part := &strided{Dataset: source, ctx: b.ctx, skip: g.Rank(), stride: g.Size()}
		results, err := trainer.Eval(part)
		if empty := part.ended && part.samples == 0; err != nil && !empty {
			return err
		}
		clear(sums)
		sums[0] = float64(part.samples)
		for i, mean := range results {
			sums[1+i] = sums[0] * shapes.ConvertTo[float64](mean.Value())
		}
		if same, err = sameOnAllRanks(b.ctx, g, part.checksum); err != nil {
			return err
		}
		if sameModel, err = b.sameWeights(g, trainer.Context(), part.samples > 0); err != nil {
			return err
		}
		return allreduce.AllReduce(b.ctx, g, sums, reduce.Sum)
	})
	switch {
	case err != nil:
		return nil, err
	case !same:
		return nil, invalidf("dataset %q differs between the ranks; do not shuffle it for Eval", source.Name())
	case sums[0] == 0:
		return nil, invalidf("dataset %q is empty", source.Name())
	case !sameModel:
		return nil, invalidf("the ranks have different weights; before the first training step, " +
			"use Trainer.Eval or load the checkpoint on all ranks")
	}
	means := sums[1:]
	for i := range means {
		means[i] /= sums[0]
	}
	return means, nil
}

// broadcastLocalVariables copies rank 0's non-trainable variables, except for accumulated gradients.
func (b *Backend) broadcastLocalVariables(g *allreduce.Group) error {
	if b.state == nil {
		return nil
	}
	for _, v := range b.state.current() {
		if v.Trainable || strings.HasPrefix(v.Scope(), ml.RootScope+train.AccumulatedGradientsScope) {
			continue
		}
		t, err := view(v)
		if err != nil {
			return err
		}
		data := make([]byte, len(t.Data)) // a failed broadcast must not change v
		preempt.Copy(data, t.Data)
		if err := allreduce.Broadcast(b.ctx, g, data, 0); err != nil {
			return err
		}
		preempt.Copy(t.Data, data)
	}
	return nil
}

// sameWeights reports whether the ranks that ran the model have equal weights. The others may not have
// created theirs.
func (b *Backend) sameWeights(g *allreduce.Group, c *ml.Context, ran bool) (bool, error) {
	if b.state != nil { // training has synchronized them
		return true, nil
	}
	if !ran {
		return sameOnAllRanks(b.ctx, g)
	}
	var sum uint32 // independent of the order of the variables
	for v := range c.IterVariables() {
		if v.Trainable && v.HasValue() && !isPerRank(v) {
			t, err := view(v)
			if err != nil {
				return false, err
			}
			sum += preempt.UpdateCRC32(0, t.Data)
		}
	}
	return sameOnAllRanks(b.ctx, g, sum)
}

// strided yields every stride-th batch of a dataset, for one pass.
type strided struct {
	train.Dataset
	ctx          context.Context
	skip, stride int
	samples      int    // in the yielded batches
	checksum     uint32 // of all batches
	ended        bool
}

func (d *strided) IsOwnershipTransferred() bool { return transfersOwnership(d.Dataset) }

func (d *strided) Yield() (spec any, inputs, labels []*tensors.Tensor, err error) {
	x, n, err := d.read()
	for ; err == nil && d.skip > 0; d.skip-- {
		if err = x.release(d.Dataset); err == nil {
			x, n, err = d.read()
		}
	}
	d.skip, d.ended = d.stride-1, errors.Is(err, io.EOF)
	d.samples += n
	return x.spec, x.inputs, x.labels, err
}

func (d *strided) read() (x batch, samples int, err error) {
	if err := d.ctx.Err(); err != nil {
		return batch{}, 0, err
	}
	if x, err = read(d.Dataset); err == nil {
		samples, err = x.size()
	}
	if err == nil {
		d.checksum, err = x.checksum(d.checksum)
	}
	return x, samples, err
}
