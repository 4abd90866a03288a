package pipeline

import (
	"fmt"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
)

// scratchCapacity returns the bytes of a pool that scratch buffers may use. The rest is for steps and for
// bounce buffers.
func scratchCapacity(poolLimit int) int { return poolLimit / 3 * 2 }

// scratchBufsNeeded returns the number of scratch buffers for a flow that has depth sub-chunks in flight
// from each source and keeps up to held more until they are forwarded.
func scratchBufsNeeded(depth, sources, held int) int { return depth*sources + held + 1 }

// oneSourceWindows is the number of windows for which a flow that receives from only one peer, such as a ring,
// needs scratch buffers, even if more windows are in flight.
//
// That many cannot deadlock. A rank holds a sub-chunk from its receive until it forwards it, which is one
// window of sends later. Each send of one rank is a receive of the next, so the ring as a whole never receives
// more than it sends. The ranks therefore cannot all be holding more than one window, and a rank that holds at
// most one has room to receive.
const oneSourceWindows = 2

// heldChunks returns the number of chunks that one window of p may keep in scratch buffers.
// Flow.PeakScratchBufs gives that number if the operations run in order. They may run out of order, so the
// schedule's own bound applies if it is higher. staged is set if p is a program.Staged.
func heldChunks(j *job.Job, p *program.Program, staged bool) int {
	bySchedule := scratchOf(p.Schedule, j.Wire != nil, staged).Chunks
	bySchedule = min(bySchedule, p.Flow.ScratchBufs) // it is a bound for all ranks, and this one may use fewer
	return max(p.Flow.PeakScratchBufs, bySchedule)
}

// heldScratchBufs returns the number of scratch buffers that the given number of windows may fill with data
// that waits to be forwarded.
func (l *loop) heldScratchBufs(windows int) int {
	return windows * l.partition.perWindow * l.heldChunks
}

// allocScratch provides all the scratch memory that the flow needs, from its executor.
func (l *loop) allocScratch() error {
	if err := l.allocScratchBufs(); err != nil {
		return err
	}
	l.reserveConversionBufs()
	return l.allocBounces()
}

// allocScratchBufs allocates the flow's scratch buffers and sets its depth and window count. It lowers
// both to fit the executor's capacity and the available memory. Neither affects results, and both may
// differ between ranks.
func (l *loop) allocScratchBufs() error {
	exec := l.executor
	want := l.shrinkToFit(staging.MaxScratchBufs(exec.capacity, l.partition.scratchBufSize))
	err := exec.resetScratchBufs(l.partition.scratchBufSize, want)
	if err == nil || want == 0 {
		return nil
	}

	// A job on a device can fall back to the host. The host must make do with the scratch buffers that it has.
	if exec.device != nil {
		return exec.allocError(err)
	}
	have := exec.scratchBufs.Count()
	if need := l.shrinkToFit(have); need > have {
		return err
	}
	return nil
}

// shrinkToFit lowers the depth, and then the number of windows in flight, until the flow needs at most capacity
// scratch buffers. It returns the number of scratch buffers to allocate. That number exceeds capacity if even
// one window at depth 1 needs more.
func (l *loop) shrinkToFit(capacity int) (scratchBufs int) {
	// With coarse sub-chunks, give up windows before depth. Coarse windows are so large that two suffice, whereas
	// at depth 1 no message could arrive during a reduction.
	for l.cfg.Coarse && l.scratchDemand() > capacity && l.maxWindows > 2 {
		l.maxWindows--
	}

	for l.scratchDemand() > capacity && l.depth > 1 {
		l.depth--
	}
	for l.scratchDemand() > capacity && l.maxWindows > 1 {
		l.maxWindows--
	}

	// If a route has several connections, the extra scratch buffers for them are optional. Add only as many as
	// fit.
	scratchBufs = l.scratchDemand()
	scratchBufs = max(scratchBufs, min(scratchBufs+l.extraScratchBufs(), capacity))

	// A small job may need fewer still: at most one scratch buffer for each sub-chunk of each operation that takes
	// one.
	withoutReuse := l.flow.ScratchBufs*l.partition.perWindow*l.partition.windows + l.conversionBufs()
	return min(scratchBufs, withoutReuse)
}

// extraScratchBufs returns the number of scratch buffers, beyond scratchDemand, that let all connections of a
// route receive at full depth. It returns 0 with coarse sub-chunks, for which they would take too much memory.
func (l *loop) extraScratchBufs() int {
	if l.cfg.Coarse {
		return 0
	}

	conns := 1
	for _, c := range l.recvs {
		conns = max(conns, len(c.active))
	}
	return l.depth * l.flow.ScratchRoutes * (conns - 1)
}

// scratchDemand returns the number of scratch buffers that the flow needs at its current depth and window count.
func (l *loop) scratchDemand() int {
	// Staged programs take scratch buffers as soon as a window starts, so they need them for every window.
	windows := l.maxWindows
	if len(l.recvs) == 1 && !l.executor.hostReduction {
		windows = min(windows, oneSourceWindows)
	}
	return scratchBufsNeeded(l.depth, l.flow.ScratchRoutes, l.heldScratchBufs(windows)) + l.conversionBufs()
}

// allocBounces gives each connected channel one bounce buffer per sub-chunk in flight, if the flow may
// send or receive unregistered memory. Channels do not share them, so a slow peer cannot block the
// others.
func (l *loop) allocBounces() error {
	if len(l.program.Peers) == 0 { // all routes are local
		return nil
	}

	exec := l.executor
	unregisteredScratch := exec.hasUnregisteredScratch()
	if !unregisteredScratch && !l.postsUnregisteredBuffers() {
		return nil
	}

	onHost := exec.device == nil
	if !onHost {
		if err := l.trimBounces(exec.bounces); err != nil {
			return err
		}
	}

	for _, c := range l.connected {
		c.bounces = exec.bounces.of(c.endpoint)
		err := c.bounces.Reset(l.partition.scratchBufSize, l.bounceCount(c))

		// On the host, the flow can run with fewer bounce buffers than it has asked for. It can even run without any
		// if the scratch buffers are registered, because it can register the job's buffers on demand.
		tolerable := onHost && (c.bounces.Count() > 0 || !unregisteredScratch)
		if err != nil && !tolerable {
			return exec.allocError(err)
		}
	}
	return nil
}

// allocHostBounces sets c.hostBounces. It is called during the run, and not before: whether c needs these
// buffers depends on its NIC, and a new connection selects its NIC only while the transport is polled.
func (l *loop) allocHostBounces(c *channel) error {
	set := l.executor.hostBounces
	inUse := slices.ContainsFunc(l.connected, func(c *channel) bool { return c.hostBounces != nil })
	c.hostBounces = set.of(c.endpoint)
	if !inUse {
		if err := l.trimBounces(set); err != nil {
			return err
		}
	}

	err := c.hostBounces.Reset(l.partition.scratchBufSize, l.bounceCount(c))
	if c.hostBounces.Count() == 0 { // one suffices
		return fmt.Errorf("pipeline: stage GPU data for a NIC without GPUDirect RDMA: %w", err)
	}
	return nil
}

// trimBounces frees all buffers of set if they take more than the executor's capacity, plus one buffer for each
// channel of this flow. The bounce buffers of an on-device executor do not come from the pool, so nothing else
// would stop them from accumulating as collectives use more peers.
func (l *loop) trimBounces(set *bounceSet) error {
	needed := 2 * l.partition.scratchBufSize * len(l.connected) // a block is rounded up to a power of two
	return set.trim(l.executor.capacity + needed)
}

// bounceCount returns the number of bounce buffers that c should have.
func (l *loop) bounceCount(c *channel) int {
	// All channels together get a part of the capacity, but each gets at least one buffer. On the host,
	// they compete with the scratch buffers for the pool.
	budget := l.executor.capacity / 2
	if l.executor.device == nil {
		budget = l.executor.capacity / 4
	}
	share := max(1, budget/l.partition.scratchBufSize/len(l.connected))

	count := min(l.depth*len(c.active), share)
	if l.cfg.Coarse { // the buffers are large, and there may be only one message
		count = min(count, l.maxMessages(c))
	}
	return count
}

// postsUnregisteredBuffers reports whether the flow may send from or receive into an unregistered source
// or result.
func (l *loop) postsUnregisteredBuffers() bool {
	if l.executor.hostReduction { // all messages are in scratch buffers
		return false
	}
	return staging.IsUnregistered(l.job.Source.Region) || staging.IsUnregistered(l.job.Result.Region)
}

// demand returns what the prepared flow needs in order to overlap with other jobs.
func (l *loop) demand() (d job.Demand) {
	var traffic job.Traffic
	for _, c := range l.connected {
		if c.sending {
			traffic.Add(l.routeBytes(c), 0)
		} else {
			traffic.Add(0, l.routeBytes(c))
		}

		// All sub-chunks in flight may be on one slow connection, behind the fingerprint.
		d.Requests = max(d.Requests, l.maxInFlight(c)+1)
		d.Scratch += len(c.active)*job.FingerprintSize + staging.ScratchBytes(l.exactScratchBufSize(), l.exactBounces(c))
	}

	if l.pacesSends || l.converging > 0 {
		d.Requests++ // an acknowledgment
	}

	d.Traffic = traffic.Busiest(l.program)
	d.Scratch += staging.ScratchBytes(l.exactScratchBufSize(), l.exactScratchBufs())
	if l.program.Mixed() {
		d.Outbox = l.outboxLayout().size()
	}
	return d
}

// carveScratch replaces allocScratch for a flow that starts while earlier jobs are in flight. It cuts all the
// flow's buffers from memory, which has the size that demand has returned in Scratch.
func (l *loop) carveScratch(memory *staging.Span) {
	for _, c := range l.connected {
		c.fingerprints = memory.Cut(len(c.active) * job.FingerprintSize)
		c.bounces = &c.ownBounces
		c.bounces.Carve(memory, l.exactScratchBufSize(), l.exactBounces(c))
	}

	l.executor.scratchBufs.Carve(memory, l.exactScratchBufSize(), l.exactScratchBufs())
	l.reserveConversionBufs()
}

// exactScratchBufSize returns the size in bytes of the flow's longest sub-chunk.
func (l *loop) exactScratchBufSize() int {
	return min(l.partition.subChunkSize, l.job.OnWire().MaxChunkLen)
}

// exactScratchBufs returns the number of scratch buffers that the flow can use at its full depth.
func (l *loop) exactScratchBufs() int { return l.shrinkToFit(math.MaxInt) }

// exactBounces returns the number of bounce buffers that c can use if the scratch buffers are registered.
func (l *loop) exactBounces(c *channel) int {
	if !l.postsUnregisteredBuffers() {
		return 0
	}
	return l.maxInFlight(c)
}

// maxInFlight returns a bound on the sub-chunks that the connected channel c has in flight.
func (l *loop) maxInFlight(c *channel) int { return min(l.depth*len(c.active), l.maxMessages(c)) }
