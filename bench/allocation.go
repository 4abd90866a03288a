package bench

import (
	"errors"
	"fmt"
	"io"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// deviceBuffer is a Buffer on a Device.
type deviceBuffer struct {
	d            reduce.Device
	m            mem.Memory
	registration io.Closer // its registration, if it has one
}

func newDeviceBuffer(g Group, d reduce.Device, n int, register bool) (a *deviceBuffer, err error) {
	a = &deviceBuffer{d: d}
	if a.m, err = d.Alloc(n); err != nil || !register {
		return a, err
	}
	if a.registration, err = g.Register(a.m); err != nil {
		return nil, errors.Join(err, d.Free(a.m))
	}
	return a, nil
}

func (a *deviceBuffer) Memory() mem.Memory { return a.m }

func (a *deviceBuffer) Close() error {
	if a.registration != nil {
		if err := a.registration.Close(); err != nil {
			return err
		}
	}
	return a.d.Free(a.m)
}

// view is a part of a buffer. Of one on a Device it has a copy on the host, in which
// inputs are written and results read; push and pull keep the two alike.
type view struct {
	mem.Memory
	host []byte // nil: the memory is the host's
	s    reduce.Stream
}

// Bytes is what the host can read and write.
func (v view) Bytes() []byte {
	if v.s != nil {
		return v.host
	}
	return v.Memory.Bytes()
}

// Slice is n bytes of v from off on.
func (v view) Slice(off, n int) view {
	part := view{Memory: v.Memory.Slice(off, n), s: v.s}
	if v.s != nil {
		part.host = v.host[off:][:n:n]
	}
	return part
}

// upload brings what the host wrote to the device, and pull what the device holds to the
// host.
func (v view) upload() error   { return v.copy(v.Memory, mem.Bytes(v.host)) }
func (v view) download() error { return v.copy(mem.Bytes(v.host), v.Memory) }

func (v view) copy(dst, src mem.Memory) error {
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
