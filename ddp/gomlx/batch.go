package gomlx

import (
	"cmp"
	"context"
	"slices"

	"github.com/gomlx/gomlx/pkg/core/tensors"
	"github.com/gomlx/gomlx/pkg/ml/train"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/reduce"
)

// A batch is the result of train.Dataset.Yield.
type batch struct {
	spec           any
	inputs, labels []*tensors.Tensor
}

func read(d train.Dataset) (x batch, err error) {
	x.spec, x.inputs, x.labels, err = d.Yield()
	return x, err
}

func (x batch) all() []*tensors.Tensor { return slices.Concat(x.inputs, x.labels) }

// size returns the number of samples, which is the first dimension of all tensors except scalars.
func (x batch) size() (n int, err error) {
	for i, t := range x.all() {
		if t == nil || !t.Ok() || t.Size() == 0 {
			return 0, invalidf("tensor %d of the batch is nil, finalized or empty", i)
		}
		if t.IsScalar() {
			continue
		}
		if n = cmp.Or(n, t.Shape().Dim(0)); n != t.Shape().Dim(0) {
			return 0, invalidf("tensor %d of the batch has shape %v, want the batch size %d as its first dimension; "+
				"use Backend.Sample for other layouts", i, t.Shape(), n)
		}
	}
	if n == 0 {
		return 0, invalidf("no tensor has a batch dimension; batch the dataset before sharding it")
	}
	return n, nil
}

// slice returns a copy of the samples [first, end).
func (x batch) slice(first, end int) (batch, error) {
	parts := x.all()
	for i, t := range parts {
		shape, offset := t.Shape().Clone(), 0
		if !shape.IsScalar() {
			offset = int(shape.Memory()) / shape.Dim(0) * first
			shape.Dimensions[0] = end - first
		}
		parts[i] = tensors.FromShape(shape)
		var writeErr error
		err := t.ConstBytes(func(src []byte) {
			writeErr = parts[i].MutableBytes(func(dst []byte) { preempt.Copy(dst, src[offset:]) })
		})
		if err = cmp.Or(err, writeErr); err != nil {
			return batch{}, err
		}
	}
	return batch{x.spec, slices.Clip(parts[:len(x.inputs)]), parts[len(x.inputs):]}, nil
}

// checksum returns sum updated with the contents of x.
func (x batch) checksum(sum uint32) (_ uint32, err error) {
	for _, t := range x.all() {
		err = cmp.Or(err, t.ConstBytes(func(data []byte) { sum = preempt.UpdateCRC32(sum, data) }))
	}
	return sum, err
}

// release frees x unless it came from a dataset that keeps its tensors. source may be nil.
func (x batch) release(source train.Dataset) (err error) {
	if transfersOwnership(source) {
		for _, t := range x.all() {
			err = cmp.Or(err, t.FinalizeAll())
		}
	}
	return err
}

func transfersOwnership(d train.Dataset) bool {
	custom, ok := d.(train.DatasetCustomOwnership)
	return !ok || custom.IsOwnershipTransferred()
}

// sameOnAllRanks reports whether all checksums of all ranks are equal, and there is at least one.
func sameOnAllRanks(ctx context.Context, g *allreduce.Group, checksums ...uint32) (bool, error) {
	bits := make([]uint32, 2)
	for _, sum := range checksums {
		bits[0], bits[1] = max(bits[0], sum), max(bits[1], ^sum)
	}
	err := allreduce.AllReduce(ctx, g, bits, reduce.Max)
	return bits[0] == ^bits[1], err
}
