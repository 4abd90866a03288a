package reduce

import (
	"errors"

	"github.com/ringo-ccl/ringo/mem"
)

// HostStream is a [Stream] for host memory that runs each operation synchronously on the calling
// goroutine. The zero value is ready to use.
type HostStream struct {
	marks    uint64
	operands [][]byte
}

// Copy copies src to dst, which must have the same length.
func (s *HostStream) Copy(dst, src mem.Memory) error {
	copy(dst.Bytes(), src.Bytes())
	return nil
}

// Reduce calls f.Reduce.
func (s *HostStream) Reduce(f *Reducer, dst mem.Memory, ranks int, xs ...mem.Memory) error {
	s.operands = s.operands[:0]
	for _, x := range xs {
		s.operands = append(s.operands, x.Bytes())
	}
	f.Reduce(dst.Bytes(), ranks, s.operands...)
	return nil
}

// Convert calls the function Convert.
func (s *HostStream) Convert(dst mem.Memory, to Type, src mem.Memory, from Type, factor float64) error {
	Convert(dst.Bytes(), to, src.Bytes(), from, factor)
	return nil
}

// Mark returns the next sequence number.
func (s *HostStream) Mark() (uint64, error) {
	s.marks++
	return s.marks, nil
}

// Completed returns the last number returned by Mark.
func (s *HostStream) Completed() (uint64, error) { return s.marks, nil }

// Record returns errors.ErrUnsupported, because only devices have events.
func (s *HostStream) Record(Event) error { return errors.ErrUnsupported }

// Close does nothing.
func (s *HostStream) Close() error { return nil }
