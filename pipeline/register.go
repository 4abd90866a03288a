package pipeline

import (
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/trace"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// DefaultRegisterThreshold is the length in bytes from which registering a part of a chunk beats copying its sub-chunks, measured in
// docs/PERFORMANCE.md.
const DefaultRegisterThreshold = 512 << 10

// maxRegistered bounds the memory in bytes that is registered for a run at a time; what is beyond passes through slots.
const maxRegistered = 64 << 20

// registrations is what a run has registered of memory that the transport does not know.
type registrations struct {
	bytes  int
	budget int  // how much more may be, as far as is known
	warned bool // that no more can
}

// ensureRegistered makes the bytes of a message ones that the transport can use. It is false when that has to wait for a slot, or has failed.
func (l *loop) ensureRegistered(c *channel, w *window, i int32, req *transport.Request, out bool) bool {
	u, unregistered := req.Region.(*staging.Unregistered)
	if !unregistered || req.Len == 0 {
		return true
	}
	bounce := w.bounceOf(i, c.subChunk)
	*bounce = -1
	if l.executor.device == nil && (req.Region == l.job.Source.Region || req.Region == l.job.Result.Region) {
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
		l.fail(l.executor.out.Copy(staging.NoID, c.bounces.Memory(slot, req.Len), u.M.Slice(req.Off, req.Len)))
	}
	req.Region, req.Off = c.bounces.At(slot)
	return true
}

// register returns a region that holds the window's part of a chunk, and where the channel's unit begins in it, which is at off in u; nil
// if the unit is to be copied. A channel without slots has no such choice.
func (l *loop) register(c *channel, w *window, u *staging.Unregistered, i int32, off int) (region transport.MemoryRegion, at int) {
	o := &l.flow.Ops[i]
	at = c.subChunk * l.partition.subChunkSize
	n := min(subChunksPerWindow*l.partition.subChunkSize, l.partition.Len(l.program.Chunks[o.Chunk])-w.number*subChunksPerWindow*l.partition.subChunkSize)
	part := u.M.Slice(off-at, n)
	cached := w.regionOf(o.Chunk, part)
	if *cached != nil {
		return *cached, at
	}
	must := c.bounces.Count() == 0
	if !must && (n < l.cfg.RegisterThreshold || n > l.registrations.budget) {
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
		return region, at
	case must:
		l.fail(fmt.Errorf("pipeline: memory can neither be registered nor copied: %w", err))
	case !l.registrations.warned:
		l.cfg.Logger.Warn("memory cannot be registered; it is copied instead, which takes longer", "err", err)
		l.registrations.warned = true
	}
	l.registrations.budget = 0
	return nil, 0
}

// regionOf is where the registration of a part of a chunk is kept: of the source or the result, which may be the same memory.
func (w *window) regionOf(chunk int32, part mem.Memory) *transport.MemoryRegion {
	pair := w.regions[2*chunk:][:2]
	if pair[0] == nil || pair[0].Memory().Address() == part.Address() {
		return &pair[0]
	}
	return &pair[1]
}

// deregister ends the registrations of a window that has ended.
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
