//go:build cuda

package cuda

import (
	_ "embed"
	"errors"
	"fmt"
	"slices"
	"unsafe"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// kernels is what kernels/reduce.cu compiles to. The driver compiles it for its device.
//
//go:embed kernels/reduce.ptx
var kernels string

const (
	threads = 256 // of a block
	// maxBlocks is enough for every processor of the largest devices; threads take more
	// than one piece then.
	maxBlocks = 2048
	// vectorSize is how many bytes a thread moves at a time.
	vectorSize = 16
)

// The kernels know operations and types by their places here. In front are integers, of which each unsigned one follows the signed one
// of its size.
var (
	operations = []reduce.Op{reduce.Sum, reduce.Prod, reduce.Min, reduce.Max, reduce.And, reduce.Or, reduce.Xor}
	types      = []reduce.Type{reduce.Int8, reduce.Uint8, reduce.Int16, reduce.Uint16, reduce.Int32, reduce.Uint32, reduce.Int64, reduce.Uint64,
		reduce.Int128, reduce.F16, reduce.BF16, reduce.Float32, reduce.Float64}
)

// folding is a kernel's struct fold, and conversion its namesake.
type (
	foldParams struct {
		dst, n, head, body, sign uint64 // elements: all, those before the first whole piece; whole pieces; signed integers' highest bit
		op, ranks, narrow, count uint32
		xs                       [reduce.MaxOperands]uint64
	}
	convertParams struct {
		dst, src, n uint64
		factor      float64
		to, from    uint32
	}
)

// kernelName names the kernel that folds elements of type t in accumulators of type total.
func kernelName(t, acc reduce.Type) string {
	switch i := slices.Index(types, t); {
	case i > slices.Index(types, reduce.Int128):
		return fmt.Sprintf("fold_%v_%v", t, max(acc, reduce.Float32)) // which rounds after each step where that is asked for
	case i < 0:
		return "fold_int8" // it takes bool as well
	default:
		return fmt.Sprintf("fold_%v", types[i&^1])
	}
}

// loadKernels finds all kernels, on the device's thread. The driver may wait for the whole
// device to do so, which must not happen in the middle of a collective.
func (d *device) loadKernels() error {
	names := []string{"convert", "fold_bits"}
	for _, t := range types {
		for _, op := range []reduce.Op{reduce.Sum, reduce.Sum.Narrow(), reduce.Sum.Wide()} {
			names = append(names, kernelName(t, op.Accumulator(t)))
		}
	}
	for _, name := range names {
		f, err := d.module.Function(name)
		if err != nil {
			return d.wrapError("cuModuleGetFunction of "+name, err)
		}
		d.kernels[name] = f
	}
	return nil
}

// Reduce runs the kernel of a built in operation.
func (s *stream) Reduce(f *reduce.Reducer, dst mem.Memory, ranks int, xs ...mem.Memory) error {
	op, t, acc := f.Op().Base(), f.Type(), f.Op().Accumulator(f.Type())
	if op == reduce.Avg {
		op = reduce.Sum
	} else {
		ranks = 0
	}
	code := slices.Index(operations, op)
	if code < 0 || len(xs) > reduce.MaxOperands {
		return fmt.Errorf("%v: %v, of %d operands: %w", s.d, f, len(xs), errors.ErrUnsupported)
	}
	k := foldParams{dst: uint64(dst.Address()), op: uint32(code), ranks: uint32(ranks), count: uint32(len(xs))}
	for i, x := range xs {
		if x.Len() != dst.Len() {
			return fmt.Errorf("%v: operands of %d and %d bytes", s.d, dst.Len(), x.Len())
		}
		k.xs[i] = uint64(x.Address())
	}
	if len(xs) == 1 && ranks == 0 {
		return s.Copy(dst, xs[0])
	}
	name, size := kernelName(t, acc), t.Size()
	if op == reduce.And || op == reduce.Or || op == reduce.Xor {
		name, size = "fold_bits", 1
	}
	if i := slices.Index(types, t); i%2 == 0 && i < slices.Index(types, reduce.Int128) {
		k.sign = 1 << (8*size - 1)
	}
	if acc == t {
		k.narrow = 1
	}
	k.align(dst.Len(), size)
	s.launch(fmt.Sprintf("%v_%v", f.Op(), t), name, dst.Len(), unsafe.Pointer(&k))
	return nil
}

// align finds the elements that can be moved in pieces: none, if the operands lie at different distances from one.
func (k *foldParams) align(n, size int) {
	k.n = uint64(n / size)
	k.head = k.n
	for _, x := range k.xs[:k.count] {
		if (x-k.dst)%vectorSize != 0 || x%uint64(size) != 0 {
			return
		}
	}
	k.head = min(k.n, (vectorSize-k.dst%vectorSize)%vectorSize/uint64(size))
	k.body = (k.n - k.head) * uint64(size) / vectorSize
}

// Convert runs the one kernel for all types.
func (s *stream) Convert(dst mem.Memory, to reduce.Type, src mem.Memory, from reduce.Type, factor float64) error {
	if to == from && factor == 1 {
		return s.Copy(dst, src)
	}
	k := convertParams{dst: uint64(dst.Address()), src: uint64(src.Address()), factor: factor, to: uint32(slices.Index(types, to)), from: uint32(slices.Index(types, from))}
	if max(k.to, k.from) >= uint32(len(types)) || dst.Len()/to.Size() != src.Len()/from.Size() {
		return fmt.Errorf("%v: conversion of %d bytes of %v to %d of %v: %w", s.d, src.Len(), from, dst.Len(), to, errors.ErrUnsupported)
	}
	k.n = uint64(dst.Len() / to.Size())
	s.launch(fmt.Sprintf("convert_%v_%v", from, to), "convert", dst.Len(), unsafe.Pointer(&k))
	return nil
}

// launch posts a kernel that makes n bytes. Errors say what it does.
func (s *stream) launch(what, name string, n int, parameters unsafe.Pointer) {
	if n == 0 {
		return
	}
	s.post("cuLaunchKernel of "+what, func() error {
		blocks := min((n+threads*vectorSize-1)/(threads*vectorSize), maxBlocks)
		return launch(s.d.kernels[name], blocks, s.s, parameters)
	})
}
