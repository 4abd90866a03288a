package reduce

import (
	"errors"

	"github.com/ringo-ccl/ringo/mem"
)

// HostStream is the Stream of the calling goroutine: what is posted has happened when the call returns. The zero Processor is
// ready for use.
type HostStream struct {
	marks    uint64
	operands [][]byte
}

// Copy copies src, which is as long, to dst.
func (p *HostStream) Copy(dst, src mem.Memory) error {
	copy(dst.Bytes(), src.Bytes())
	return nil
}

// Reduce runs f.
func (p *HostStream) Reduce(f *Reducer, dst mem.Memory, ranks int, xs ...mem.Memory) error {
	p.operands = p.operands[:0]
	for _, x := range xs {
		p.operands = append(p.operands, x.Bytes())
	}
	f.Reduce(dst.Bytes(), ranks, p.operands...)
	return nil
}

// Convert calls the function Convert.
func (p *HostStream) Convert(dst mem.Memory, to Type, src mem.Memory, from Type, factor float64) error {
	Convert(dst.Bytes(), to, src.Bytes(), from, factor)
	return nil
}

// Mark counts.
func (p *HostStream) Mark() (uint64, error) {
	p.marks++
	return p.marks, nil
}

// Completed is the last mark.
func (p *HostStream) Completed() (uint64, error) { return p.marks, nil }

// Record answers errors.ErrUnsupported: events are for devices.
func (p *HostStream) Record(Event) error { return errors.ErrUnsupported }

// Close does nothing.
func (p *HostStream) Close() error { return nil }
