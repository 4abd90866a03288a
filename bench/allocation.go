package bench

import (
	"errors"
	"fmt"
	"io"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// deviceBuffer is a Buffer in device memory.
type deviceBuffer struct {
	d            reduce.Device
	m            mem.Memory
	registration io.Closer // nil if the buffer is not registered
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

// view is a slice of a buffer. A view of device memory has a host copy, in which inputs are written
// and results are checked; upload and download synchronize the two.
type view struct {
	mem.Memory
	host []byte // nil for host memory
	s    reduce.Stream
}

// Bytes returns the host-accessible contents of v.
func (v view) Bytes() []byte {
	if v.s != nil {
		return v.host
	}
	return v.Memory.Bytes()
}

// Slice returns the n bytes of v starting at off.
func (v view) Slice(off, n int) view {
	part := view{Memory: v.Memory.Slice(off, n), s: v.s}
	if v.s != nil {
		part.host = v.host[off:][:n:n]
	}
	return part
}

// upload copies the host copy to the device, and download does the reverse.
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
		return fmt.Errorf("bench: copy buffer between host and device: %w", err)
	}
	return nil
}
