package pipeline

import (
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/trace"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// DefaultRegisterFrom is the length in bytes from which registering a part of a chunk beats copying its sub-chunks, measured in
// docs/PERFORMANCE.md.
const DefaultRegisterFrom = 512 << 10

// maxRegistered bounds the memory in bytes that is registered for a run at a time; what is beyond passes through slots.
const maxRegistered = 64 << 20

// registrations is what a run has registered of memory that the transport does not know.
type registrations struct {
	bytes  int
	left   int  // how much more may be, as far as is known
	warned bool // that no more can
}

// makeReachable makes the bytes of a message ones that the transport can use. It is false when that has to wait for a slot, or has failed.
func (l *loop) makeReachable(c *channel, w *window, i int32, req *transport.Request, out bool) bool {
	u, loose := req.Region.(*staging.Unregistered)
	if !loose || req.Len == 0 {
		return true
	}
	bounce := w.bounceOf(i, c.unit)
	*bounce = -1
	if l.site.near == nil && (req.Region == l.job.Source.Region || req.Region == l.job.Result.Region) {
		if region, at := l.register(c, w, u, i, req.Off); region != nil {
			req.Region, req.Off = region, at
			return true
		}
	}
	slot, ok := c.bounces.Take()
	if !ok {
		return false
	}
	*bounce = slot
	if out {
		l.fail(l.site.out.Copy(staging.None, c.bounces.Memory(slot, req.Len), u.M.Slice(req.Off, req.Len)))
	}
	req.Region, req.Off = c.bounces.At(slot)
	return true
}

// register returns a region that holds the window's part of a chunk, and where the channel's unit begins in it, which is at off in u; nil
// if the unit is to be copied. A channel without slots has no such choice.
func (l *loop) register(c *channel, w *window, u *staging.Unregistered, i int32, off int) (region transport.MemoryRegion, at int) {
	o := &l.flow.Ops[i]
	at = c.unit * l.units.sub
	n := min(windowUnits*l.units.sub, l.units.Len(l.program.Chunks[o.Chunk])-w.number*windowUnits*l.units.sub)
	part := u.M.Slice(off-at, n)
	held := w.heldOf(o.Chunk, part)
	if *held != nil {
		return *held, at
	}
	must := c.bounces.Count() == 0
	if !must && (n < l.cfg.RegisterFrom || n > l.loose.left) {
		return nil, 0
	}
	l.meter.Begin(trace.Registering, 0, n)
	region, err := l.tr.Register(part)
	l.meter.End(trace.Registering, 0)
	switch {
	case err == nil:
		*held = region
		l.loose.bytes += n
		l.loose.left -= n
		return region, at
	case must:
		l.fail(fmt.Errorf("pipeline: memory can neither be registered nor copied: %w", err))
	case !l.loose.warned:
		l.cfg.Log.Warn("memory cannot be registered; it is copied instead, which takes longer", "err", err)
		l.loose.warned = true
	}
	l.loose.left = 0
	return nil, 0
}

// heldOf is where the registration of a part of a chunk is kept: of the source or the result, which may be the same memory.
func (w *window) heldOf(chunk int32, part mem.Memory) *transport.MemoryRegion {
	held := w.held[2*chunk:][:2]
	if held[0] == nil || held[0].Memory().Address() == part.Address() {
		return &held[0]
	}
	return &held[1]
}

// deregister ends the registrations of a window that has ended.
func (l *loop) deregister(w *window) error {
	if l.loose.bytes == 0 {
		return nil
	}
	var errs []error
	for i, region := range w.held {
		if region == nil {
			continue
		}
		n := region.Memory().Len()
		l.meter.Begin(trace.Deregistering, 0, n)
		errs = append(errs, region.Close())
		l.meter.End(trace.Deregistering, 0)
		l.loose.bytes -= n
		l.loose.left += n
		w.held[i] = nil
	}
	return errors.Join(errs...)
}
