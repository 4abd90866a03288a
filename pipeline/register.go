package pipeline

import (
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/trace"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/transport"
)

// DefaultRegisterThreshold is the size in bytes from which registering memory is faster than
// copying it through bounce buffers. See docs/PERFORMANCE.md for the measurements.
const DefaultRegisterThreshold = 512 << 10

// maxRegistered limits the bytes registered on demand at any time. The rest uses bounce buffers.
const maxRegistered = 64 << 20

// registrations accounts for the memory that a run registers on demand.
type registrations struct {
	bytes  int
	budget int  // bytes that may still be registered
	warned bool // a registration failure has been logged
}

// ensureRegistered points req at registered memory, by registering its buffer or substituting a
// bounce buffer. send is false for a receive. It returns false if no bounce buffer is available.
func (l *loop) ensureRegistered(c *channel, w *window, i int32, req *transport.Request, send bool) bool {
	u, unregistered := req.Region.(*staging.Unregistered)
	if !unregistered || req.Len == 0 {
		return true
	}
	bounce := w.bounceOf(i, c.subChunk)
	*bounce = -1
	if l.executor.device == nil && (req.Region == l.job.Source.Region || req.Region == l.job.Result.Region) {
		if region, regionOff := l.register(c, w, u, i, req.Off); region != nil {
			req.Region, req.Off = region, regionOff
			return true
		}
	}
	l.warnOfFallback(u.Cause)
	slot, ok := c.bounces.Take()
	if !ok {
		return false
	}
	*bounce = slot
	if send {
		l.fail(l.executor.out.Copy(staging.NoID, c.bounces.Memory(slot, req.Len), u.M.Slice(req.Off, req.Len)))
	}
	req.Region, req.Off = c.bounces.At(slot)
	return true
}

// register registers w's part of the chunk of operation i. It returns the region and the offset in
// it of c's current sub-chunk, which is at offset off in u. It returns nil if the sub-chunk should
// be copied instead. A channel without bounce buffers always tries to register.
func (l *loop) register(
	c *channel, w *window, u *staging.Unregistered, i int32, off int,
) (region transport.MemoryRegion, regionOff int) {
	o := &l.flow.Ops[i]
	regionOff = l.bufferBytes(c.subChunk * l.partition.subChunkSize)
	windowSize := subChunksPerWindow * l.partition.subChunkSize
	n := l.bufferBytes(min(windowSize, l.partition.Len(l.program.Chunks[o.Chunk])-w.number*windowSize))
	part := u.M.Slice(off-regionOff, n)
	cached := w.regionOf(o.Chunk, part)
	if *cached != nil {
		return *cached, regionOff
	}
	required := c.bounces.Count() == 0
	if !required && (n < l.cfg.RegisterThreshold || n > l.registrations.budget) {
		return nil, 0
	}
	l.tracer.Begin(trace.Registering, 0, n)
	region, err := l.tr.Register(part)
	l.tracer.End(trace.Registering, 0)
	switch {
	case err == nil:
		*cached = region
		l.registrations.bytes += n
		l.registrations.budget -= n
		return region, regionOff
	case required:
		l.fail(fmt.Errorf("pipeline: cannot register memory and no bounce buffer is available: %w", err))
	default:
		l.warnOfFallback(err)
	}
	l.registrations.budget = 0
	return nil, 0
}

// warnOfFallback logs the first registration error that forces a copy. It ignores nil.
func (l *loop) warnOfFallback(err error) {
	if err != nil && !l.registrations.warned {
		l.registrations.warned = true
		l.cfg.Logger.Warn("memory registration failed; falling back to slower bounce buffers", "err", err)
	}
}

// deregister releases the registrations of a completed window.
func (l *loop) deregister(w *window) error {
	if l.registrations.bytes == 0 {
		return nil
	}
	var errs []error
	for i, region := range w.regions {
		if region == nil {
			continue
		}
		n := region.Memory().Len()
		l.tracer.Begin(trace.Deregistering, 0, n)
		errs = append(errs, region.Close())
		l.tracer.End(trace.Deregistering, 0)
		l.registrations.bytes -= n
		l.registrations.budget += n
		w.regions[i] = nil
	}
	return errors.Join(errs...)
}
