// Package hoststream lets the CPU stand in for a device, so that one engine drives both.
package hoststream

import (
	"errors"

	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Stream is a [reduce.Stream] for host memory that runs each operation synchronously on the calling
// goroutine. The zero value is ready to use.
type Stream struct {
	marks    uint64   // number of calls to Mark
	operands [][]byte // reused by Reduce to avoid allocation
	tiles    [][]byte // one per scaled operand
}

// Copy copies src to dst, which must have the same length.
func (s *Stream) Copy(dst, src mem.Memory) error {
	preempt.Copy(dst.Bytes(), src.Bytes())
	return nil
}

// Reduce calls r.Reduce.
func (s *Stream) Reduce(r *reduce.Reducer, dst mem.Memory, ranks int, xs ...mem.Memory) error {
	s.operands = s.operands[:0]
	for _, x := range xs {
		s.operands = append(s.operands, x.Bytes())
	}
	defer clear(s.operands) // do not retain the caller's buffers, even if the operator panics

	r.Reduce(dst.Bytes(), ranks, s.operands...)
	return nil
}

// scaleTile is the number of bytes scaled at a time, so that they stay in the L1 cache.
const scaleTile = 4 << 10

// ReduceScaled converts and reduces the operands one tile at a time.
func (s *Stream) ReduceScaled(r *reduce.Reducer, dst reduce.Operand, ranks int, xs ...reduce.Operand) error {
	for len(s.tiles) < len(xs) {
		s.tiles = append(s.tiles, make([]byte, scaleTile))
	}
	tiles := s.tiles[:len(xs)]

	acc := r.Type()
	accSize := acc.Size()
	count := dst.Memory.Len() / dst.Type.Size()
	step := scaleTile / accSize
	for first := 0; first < count; first += step {
		end := min(first+step, count)
		for i := range xs {
			x := &xs[i]
			tiles[i] = tiles[i][:(end-first)*accSize]
			reduce.Convert(tiles[i], acc, elements(x, first, end), x.Type, x.Factor)
		}

		result := elements(&dst, first, end)
		if dst.Type == acc {
			r.Reduce(result, ranks, tiles...)
		} else {
			r.Reduce(tiles[0], ranks, tiles...)
			reduce.Convert(result, dst.Type, tiles[0], acc, 1)
		}
	}
	return nil
}

// elements returns the elements of x from index first up to end. x must be in host memory.
func elements(x *reduce.Operand, first, end int) []byte {
	size := x.Type.Size()
	return x.Memory.Bytes()[first*size : end*size]
}

// Flush does nothing, because the CPU sees a message as soon as its receive has completed.
func (s *Stream) Flush(reduce.Scope) error { return nil }

// Convert calls [reduce.Convert].
func (s *Stream) Convert(dst mem.Memory, to reduce.Type, src mem.Memory, from reduce.Type, factor float64) error {
	reduce.Convert(dst.Bytes(), to, src.Bytes(), from, factor)
	return nil
}

// Mark returns the next sequence number.
func (s *Stream) Mark() (uint64, error) {
	s.marks++
	return s.marks, nil
}

// Completed returns the last number returned by Mark.
func (s *Stream) Completed() (uint64, error) { return s.marks, nil }

// Record returns errors.ErrUnsupported, because only devices have events.
func (s *Stream) Record(reduce.Event) error { return errors.ErrUnsupported }

// Close does nothing.
func (s *Stream) Close() error { return nil }
