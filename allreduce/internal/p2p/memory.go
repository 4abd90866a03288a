package p2p

import (
	"cmp"
	"errors"
	"fmt"
	"math/bits"
	"runtime"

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
