package p2p

import (
	"cmp"
	"errors"
	"fmt"
	"math/bits"
	"runtime"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// bouncesPerStream lets the copy of one fragment overlap the transfer of another. Streams do not share
// bounce buffers, because an unmatched message would then block the others.
const bouncesPerStream = 2

// fragmentSize returns the maximum length of a fragment in bytes. It cannot depend on the kind of
// buffer, which the peer does not know, so it shrinks with the group to limit the bounce buffers.
func fragmentSize(caps transport.Caps, ranks int) int {
	const budget = 32 << 20
	least, most := 512<<10, 4<<20 // shared memory copies fragments of this size only once
	if caps.PinsMemory {
		least, most = 32<<10, 256<<10
	}
	share := budget / (2 * bouncesPerStream) >> bits.Len(uint(ranks-1))
	return min(max(share, least), most, caps.MaxMessage)
}

// A rebinder is a region that can be reused for other memory; see transport.MemoryRegion.
type rebinder interface {
	transport.MemoryRegion
	Rebind(m mem.Memory)
}

// retained is long-lived memory. It is registered when a message first needs that.
type retained struct {
	memory     mem.Memory
	allocation buffers.DeviceAllocation
	refs       int
	tried      [maxRoutes]bool
	regions    [maxRoutes]transport.MemoryRegion // may be nil
}

func (r *retained) unref() (err error) {
	if r.refs--; r.refs > 0 {
		return nil
	}
	for _, region := range r.regions {
		if region != nil {
			err = errors.Join(err, region.Close())
		}
	}
	return err
}

// Retain allows e to keep m registered until release is called or e is closed.
func (e *Engine) Retain(m mem.Memory) (release func() error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	r := &retained{memory: m, allocation: buffers.AllocationOf(m), refs: 1}
	e.retained = append(e.retained, r)
	return func() error {
		e.mu.Lock()
		defer e.mu.Unlock()
		if slices.Contains(r.tried[:], true) {
			e.claim()
		}
		i := slices.Index(e.retained, r)
		if i < 0 {
			return nil
		}
		e.retained = slices.Delete(e.retained, i, i+1)
		return r.unref()
	}
}

// Sweep deregisters the heap memory that has been freed.
func (e *Engine) Sweep() (err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !slices.ContainsFunc(e.routes, func(r *route) bool { return r.caps.PinsMemory }) {
		return nil
	}
	e.claim()
	for _, r := range e.routes {
		err = errors.Join(err, r.heap.Sweep())
	}
	return err
}

// bind sets o.region, unless the data must pass through bounce buffers.
func (e *Engine) bind(o *op) error {
	if _, local := o.route.tr.(transport.SharedMemory); local && !o.route.caps.InProcess {
		o.route.heap.CountCMAUse(o.Data)
	}
	switch last := len(o.route.regions) - 1; {
	case o.Data.Kind() == mem.OnDevice:
		if e.cfg.Buffers.GPUDirect && o.route.caps.Supports(mem.OnDevice) {
			return e.bindRetained(o)
		}
	case o.route.caps.PinsMemory:
		if err := o.route.heap.Sweep(); err != nil {
			return err
		}
		b, err := o.route.heap.BindMessage(&o.operand, o.Data)
		if err != nil {
			return err
		}
		if staging.IsUnregistered(b.Region) {
			return e.bindRetained(o)
		}
		o.region, o.off = b.Region, b.Off
	case last >= 0:
		o.route.regions[last].Rebind(o.Data)
		o.region, o.temporary, o.route.regions = o.route.regions[last], true, o.route.regions[:last]
	default:
		region, err := o.route.tr.Register(o.Data)
		o.region, o.temporary = region, err == nil
		return err
	}
	return nil
}

func (e *Engine) bindRetained(o *op) error {
	for _, r := range e.retained {
		off, ok := mem.Contains(r.memory, o.Data)
		if !ok {
			continue
		}
		if err := r.allocation.Check(); err != nil {
			return err
		}
		i := o.route.index
		if !r.tried[i] {
			r.tried[i] = true
			if region, err := o.route.tr.Register(r.memory); err == nil {
				r.regions[i] = region
			} else {
				e.cfg.Buffers.Logger.Warn("cannot register a buffer for Send and Recv, falling back to staging copies", "cause", err)
			}
		}
		r.refs++
		o.region, o.off, o.retained = r.regions[i], off, r
		break
	}
	return nil
}

// unbind undoes bind. Closing a region fails only after the transport has reported an error.
func (e *Engine) unbind(o *op) {
	if o.retained != nil {
		_ = o.retained.unref()
	}
	if !o.temporary {
		return
	}
	if r, ok := o.region.(rebinder); ok {
		r.Rebind(mem.Memory{})
		o.route.regions = append(o.route.regions, r)
	} else {
		_ = o.region.Close()
	}
}

// A bounce is registered host memory for one fragment.
type bounce struct {
	staging.Block
	pinned bool // for GPU copies
}

// stage prepares b as the substitute for fragment, a part of o's data.
func (e *Engine) stage(o *op, b *bounce, fragment mem.Memory) (_ transport.MemoryRegion, err error) {
	n := fragment.Len()
	device, pin := fragment.Device().(reduce.Device)
	if b.Region == nil || len(b.Bytes()) < n || pin && !b.pinned {
		size := 1 << bits.Len(uint(n-1))
		if b.Region != nil {
			size = max(size, len(b.Bytes()))
		}
		if err := b.Close(); err != nil {
			return nil, err
		}
		alloc := staging.HeapAllocator(o.route.tr)
		b.pinned = pin
		if pin {
			alloc = staging.PinnedAllocator(alloc, device)
		}
		if b.Block, err = alloc(size); err != nil {
			return nil, err
		}
		if u, ok := b.Region.(*staging.Unregistered); ok {
			return nil, fmt.Errorf("p2p: register a bounce buffer of %d bytes: %w", size, u.Cause)
		}
	}
	if o.Send {
		err = e.copy(o, b.Region.Memory().Slice(0, n), fragment)
	}
	return b.Region, err
}

// copy copies src to dst on behalf of o. Neither is accessed after it returns.
func (e *Engine) copy(o *op, dst, src mem.Memory) (err error) {
	if dst.Len() == 0 {
		return nil
	}
	if dst.Device() == nil && src.Device() == nil {
		return safecopy.Copy(dst.Bytes(), src.Bytes())
	}
	on := cmp.Or(dst.Device(), src.Device())
	q := e.queues[on]
	if q == nil {
		device, ok := on.(reduce.Device)
		if !ok {
			return fmt.Errorf("%w: device %v does not implement reduce.Device", transport.ErrNotSupported, on)
		}
		if q, err = staging.NewQueue(device, nil, trace.Copying, false); err != nil {
			return err
		}
		e.queues[on] = q
	}
	var ids [1]uint64
	for err = q.Copy(staging.NoID, dst, src); err == nil && q.Busy(); {
		if _, err = q.Poll(ids[:0]); err == nil && q.Busy() {
			err = cmp.Or(e.cfg.Health.Err(), o.transfer.ctx.Err())
			runtime.Gosched()
		}
	}
	if err != nil {
		delete(e.queues, on)
		return errors.Join(err, q.Stop())
	}
	return nil
}
