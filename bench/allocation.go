package bench

import (
	"errors"
	"fmt"
	"io"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// allocation is a Buffer on a Device.
type allocation struct {
	d     reduce.Device
	m     mem.Memory
	known io.Closer // its registration, if it has one
}

func newAllocation(g Group, d reduce.Device, n int, register bool) (a *allocation, err error) {
	a = &allocation{d: d}
	if a.m, err = d.Alloc(n); err != nil || !register {
		return a, err
	}
	if a.known, err = g.Register(a.m); err != nil {
		return nil, errors.Join(err, d.Free(a.m))
	}
	return a, nil
}

func (a *allocation) Memory() mem.Memory { return a.m }

func (a *allocation) Close() error {
	if a.known != nil {
		if err := a.known.Close(); err != nil {
			return err
		}
	}
	return a.d.Free(a.m)
}

// view is a part of a buffer. Of one on a Device it has a copy on the host, in which
// inputs are written and results read; push and pull keep the two alike.
type view struct {
	mem.Memory
	copy []byte // nil: the memory is the host's
	s    reduce.Stream
}

// Bytes is what the host can read and write.
func (v view) Bytes() []byte {
	if v.s != nil {
		return v.copy
	}
	return v.Memory.Bytes()
}

// Slice is n bytes of v from off on.
func (v view) Slice(off, n int) view {
	part := view{Memory: v.Memory.Slice(off, n), s: v.s}
	if v.s != nil {
		part.copy = v.copy[off:][:n:n]
	}
	return part
}

// push brings what the host wrote to the device, and pull what the device holds to the
// host.
func (v view) push() error { return v.move(v.Memory, mem.Bytes(v.copy)) }
func (v view) pull() error { return v.move(mem.Bytes(v.copy), v.Memory) }

func (v view) move(dst, src mem.Memory) error {
	if v.s == nil || dst.Len() == 0 {
		return nil
	}
	if err := v.s.Copy(dst, src); err != nil {
		return err
	}
	if err := reduce.Synchronize(v.s); err != nil {
		return fmt.Errorf("copy a buffer to check it: %w", err)
	}
	return nil
}
