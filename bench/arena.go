package bench

import (
	"errors"
	"fmt"
	"io"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// MemoryKind selects how the benchmark allocates its buffers.
type MemoryKind string

// The supported memory kinds.
const (
	// Registered buffers come from [Group.Alloc], or are registered with the group if they are on a
	// device. Collectives on them run as persistent requests.
	Registered MemoryKind = "registered"
	// Unregistered buffers are process-private memory unknown to the group.
	Unregistered MemoryKind = "unregistered"
	// HugePages buffers are unregistered host buffers backed by huge pages.
	HugePages MemoryKind = "huge"
)

// registered reports whether k is Registered, the default.
func (k MemoryKind) registered() bool { return k == Registered || k == "" }

// arena holds a rank's two buffers, each sized for the largest message of the run.
type arena struct {
	buffers []Buffer
	views   [2]view
	stream  reduce.Stream // nil for host memory
}

// newArena allocates two buffers of n bytes.
func newArena(g Group, c *Config, n int) (a *arena, err error) {
	a = &arena{}
	if c.Device != nil {
		if a.stream, err = c.Device.NewStream(); err != nil {
			return nil, err
		}
	}
	for i := range a.views {
		b, err := allocate(g, c, n)
		if err != nil {
			return nil, errors.Join(err, a.Close())
		}
		a.buffers = append(a.buffers, b)
		a.views[i] = view{Memory: b.Memory(), s: a.stream}
		if a.stream != nil {
			a.views[i].host = make([]byte, n)
		}
	}
	return a, nil
}

func allocate(g Group, c *Config, n int) (Buffer, error) {
	kind := c.Memory
	if c.Device != nil {
		return newDeviceBuffer(g, c.Device, n, kind != Unregistered)
	}
	if kind.registered() {
		return g.Alloc(n)
	}
	return mem.AllocWith(n, mem.AllocOptions{HugePages: kind == HugePages})
}

// Close frees the buffers.
func (a *arena) Close() error {
	var errs []error
	if a.stream != nil { // close the stream first: copies may be in flight
		errs = append(errs, a.stream.Close())
	}
	for _, b := range a.buffers {
		errs = append(errs, b.Close())
	}
	return errors.Join(errs...)
}

// call is a request together with views of its input and output buffers.
type call struct {
	request       allreduce.Request
	algorithm     string // selected by the group
	input, output view
	inPlace       bool // input and output alias
	// separate is set if an in-place call was requested but the collective has no in-place variant.
	separate bool
}

// call builds rank's request for p. For an in-place call on a rank that has both buffers, the
// shorter buffer aliases the rank's own chunk of the longer one.
func (a *arena) call(p *point, rank int, inPlace bool) *call {
	c := &call{input: a.views[0].Slice(0, p.SourceLen(rank)), output: a.views[1].Slice(0, p.ResultLen(rank))}
	c.separate = inPlace && p.Collective.HasPairBlocks()
	if inPlace && !c.separate && p.HasSource(rank) && p.HasResult(rank) {
		c.inPlace = true
		own := rank % p.Chunks // a chunk present in both buffers
		from, _ := p.Source(rank, own)
		to, _ := p.Result(rank, own)
		if c.input.Len() > c.output.Len() {
			c.output = c.input.Slice(from, c.output.Len())
		} else {
			c.input = c.output.Slice(to, c.input.Len())
		}
	}
	c.request = allreduce.Request{Collective: p.Collective, Type: p.typ, Op: p.op, Root: p.Root,
		Dst: c.output.Memory, Src: c.input.Memory}
	return c
}

// deviceBuffer is a Buffer in device memory.
type deviceBuffer struct {
	d            reduce.Device
	m            mem.Memory
	registration io.Closer // nil if the buffer is not registered
}

func newDeviceBuffer(g Group, d reduce.Device, n int, register bool) (buf *deviceBuffer, err error) {
	buf = &deviceBuffer{d: d}
	if buf.m, err = d.Alloc(n); err != nil || !register {
		return buf, err
	}
	if buf.registration, err = g.Register(buf.m); err != nil {
		return nil, errors.Join(err, d.Free(buf.m))
	}
	return buf, nil
}

func (d *deviceBuffer) Memory() mem.Memory { return d.m }

func (d *deviceBuffer) Close() error {
	if d.registration != nil {
		if err := d.registration.Close(); err != nil {
			return err
		}
	}
	return d.d.Free(d.m)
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
