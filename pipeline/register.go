package pipeline

import (
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/transport"
)

// registerSubChunk is stage 1 of 5: REGISTER, copy, send, receive, reduce. See doc.go for an overview.
//
// An RDMA NIC can access only memory that has been registered with it, which pins the pages. Before s
// is sent or received, registerSubChunk therefore makes req refer to such memory:
//
//   - Usually it does already. TCP accepts any host memory, and buffers from Alloc or Register stay
//     registered between calls.
//   - Otherwise it registers the part of the chunk that lies in s's window, while other windows are in
//     flight. The registration ends when the window retires. It is never cached, because the
//     application may unmap the memory after the call (see docs/internals/design.md).
//   - If that part is too small to be worth registering, cannot be pinned or is on a GPU, s passes
//     through a bounce buffer instead. That is the next stage, copySubChunk.
//   - So does registered GPU memory that the NIC of this connection cannot access.
//
// It returns false if s has to wait for a bounce buffer or for the connection, or if the run has failed
// because the memory can be neither registered nor copied.
func (l *loop) registerSubChunk(c *channel, s subChunk, req *transport.Request) (ok bool) {
	unregistered, needed := req.Region.(*staging.Unregistered)
	if req.Len == 0 || (!needed && l.executor.device == nil) {
		return true
	}
	s.setBounce(noBuffer) // an earlier attempt to post s may have taken and released one

	if !needed {
		access := staging.AccessOf(c.conn(), req.Region)
		if access == staging.ThroughHost {
			return l.useHostBounce(c, s, req)
		}
		return access == staging.Direct // otherwise the fingerprint has not completed
	}

	inJobBuffer := req.Region == l.job.Source.Region || req.Region == l.job.Result.Region
	if inJobBuffer && l.executor.device == nil {
		part, offInPart := l.windowPart(s, unregistered.M, req.Off)
		if region := l.registerPart(c, s, part); region != nil {
			req.Region, req.Off = region, offInPart
			return true
		}
	}

	l.warnOfFallback(unregistered.Cause)
	return l.useBounce(c, s, req)
}

// defaultRegisterThreshold is the size in bytes from which registering memory is faster than
// copying it through bounce buffers. BenchmarkRegister in package verbs finds that size.
const defaultRegisterThreshold = 512 << 10

// maxRegistered limits the bytes registered on demand at any time. The rest uses bounce buffers.
const maxRegistered = 64 << 20

// registrations accounts for the memory that a run registers on demand.
type registrations struct {
	bytes  int // currently registered
	budget int // bytes that may still be registered
}

// windowPart returns the part of s's chunk that lies in s's window, and the offset of s in that part.
// s is at offset off of buffer.
func (l *loop) windowPart(s subChunk, buffer mem.Memory, off int) (part mem.Memory, offInPart int) {
	windowSize := l.bufferBytes(subChunksPerWindow * l.partition.subChunkSize)
	restOfChunk := l.job.Layout.Len(l.chunkOf(s.op)) - s.window.number*windowSize
	partSize := min(windowSize, restOfChunk)

	offInPart = l.bufferBytes(s.position * l.partition.subChunkSize)
	return buffer.Slice(off-offInPart, partSize), offInPart
}

// registerPart returns the registration of part, which all operations on s's chunk in its window
// share. It returns nil if s should be copied instead.
func (l *loop) registerPart(c *channel, s subChunk, part mem.Memory) transport.MemoryRegion {
	entry := s.window.regionOf(s.op.Chunk, part)
	if *entry != nil {
		return *entry
	}

	size := part.Len()
	canCopy := c.bounces.Count() > 0
	shouldCopy := size < l.cfg.RegisterThreshold || size > l.registrations.budget
	if canCopy && shouldCopy {
		return nil
	}

	l.place.Tracer.Begin(observe.Registering, 0, size)
	region, err := l.tr.Register(part)
	l.place.Tracer.End(observe.Registering, 0)
	if err != nil {
		if canCopy {
			l.warnOfFallback(err)
		} else {
			l.setError(fmt.Errorf("pipeline: cannot register memory and no bounce buffer is available: %w", err))
		}
		// The locked-memory limit is probably lower than the budget. From now on, register only as
		// much as retiring windows release.
		l.registrations.budget = 0
		return nil
	}

	*entry = region
	l.registrations.bytes += size
	l.registrations.budget -= size
	return region
}

// warnOfFallback logs the first registration error that forces a copy. It ignores nil.
func (l *loop) warnOfFallback(err error) {
	if l.warnedOfFallback || !staging.DeservesWarning(err) {
		return
	}
	l.warnedOfFallback = true
	l.cfg.Logger.Warn("memory registration failed; falling back to slower bounce buffers", "err", err, cause.Registration.Attr())
}

// deregister releases the registrations of w, which must have no outstanding requests.
func (l *loop) deregister(w *window) error {
	if l.registrations.bytes == 0 {
		return nil
	}

	var errs []error
	for i, region := range w.regions {
		if region == nil {
			continue
		}
		size := region.Memory().Len()
		l.place.Tracer.Begin(observe.Deregistering, 0, size)
		errs = append(errs, region.Close())
		l.place.Tracer.End(observe.Deregistering, 0)

		w.regions[i] = nil
		l.registrations.bytes -= size
		l.registrations.budget += size
	}
	return errors.Join(errs...)
}
