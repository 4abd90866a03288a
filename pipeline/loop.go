package pipeline

import (
	"context"
	"fmt"
	"runtime"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
	"github.com/ringo-ccl/ringo/transport"
)

// pollBatch is the maximum number of completions per poll.
const pollBatch = 64

// cancelCheckInterval is the number of busy loop iterations between checks for cancellation.
const cancelCheckInterval = 64

// loop is the progress loop. It posts a flow's operations as they become ready and handles their
// completions. It is not safe for concurrent use.
type loop struct {
	cfg         *Config
	tr          transport.Transport
	control     *job.Control
	tracer      *trace.Tracer
	connections *connections
	node        *intranode.Node // nil without local peers
	windowCache map[*program.Flow]*windows
	variants    map[variantKey]*program.Program // cache of program.CompileFor
	waiter      mixedWaiter
	hostCopy    *staging.Buffer // holds the outbox
	locals      []*channel      // for local routes
	borrowed    []mem.Memory    // by slot: a local message that the next reduction reads instead of the slot
	ids         []uint64        // scratch
	operands    []mem.Memory    // scratch
	completions [pollBatch]transport.Completion
	flowState
}

// windows holds the windows in flight, indexed by number modulo windowsInFlight.
type windows [windowsInFlight]*window

// flowState is the state of the running flow.
type flowState struct {
	job           *job.Job
	program       *program.Program
	flow          *program.Flow
	executor      *executor
	partition     partition
	windows       *windows
	base, started int        // windows [base, started) are in flight
	maxWindows    int        // limit on windows in flight
	depth         int        // limit on sub-chunks in flight per connection
	sends, recvs  []*channel // one per route of the flow
	starved       []uint64   // request IDs of work waiting for a free slot
	reserved      []int16    // free slots for conversions; the first is for reductions
	held          int        // chunks that a window may keep in slots
	asyncResult   bool       // run may return while a device is still copying the result
	registrations registrations
	localsInUse   int
	outbox        outboxLayout
	ownOutbox     mem.Memory // empty until it is needed
	err           error
}

// run executes the flow of j on exec. The peers must be connected.
func (l *loop) run(ctx context.Context, j *Job, exec *executor) error {
	p := j.Program
	if exec.hostReduction || j.Widens() {
		var err error
		if p, err = l.variant(p, exec); err != nil {
			return err
		}
	}
	if err := l.prepare(j, p, exec); err != nil {
		return err
	}
	if p.Mixed() {
		return l.runMixed(ctx)
	}
	return l.runToCompletion(ctx)
}

// runToCompletion runs a prepared flow.
func (l *loop) runToCompletion(ctx context.Context) error {
	if err := l.postFingerprints(); err != nil {
		return err
	}
	for iterations := 0; !l.finished(); iterations++ {
		n, err := l.progress()
		if err != nil {
			return err
		}
		if n > 0 {
			l.control.SetWaitingFor(-1)
			if iterations%cancelCheckInterval != 0 {
				continue
			}
		}
		if err := l.control.Err(ctx); err != nil {
			return err
		}
		if n > 0 {
			continue
		}
		if l.executor.busy() { // device completions do not wake the transport
			runtime.Gosched()
			continue
		}
		if err := l.wait(ctx); err != nil {
			return err
		}
	}
	l.control.SetWaitingFor(-1)
	return nil
}

type variantKey struct {
	program *program.Program
	mode    program.Mode
}

// variant returns the staged form of p if exec cannot access the buffers, and otherwise the widened one.
func (l *loop) variant(p *program.Program, exec *executor) (_ *program.Program, err error) {
	key := variantKey{p, program.Widened}
	if exec.hostReduction {
		key.mode = program.Staged
	}
	if l.variants[key] == nil {
		l.variants[key], err = program.CompileFor(p.Schedule, p.Rank, key.mode)
	}
	return l.variants[key], err
}

// prepare resets the loop for p and allocates its scratch memory. It sends nothing.
func (l *loop) prepare(j *job.Job, p *program.Program, exec *executor) error {
	f := p.Flow
	ws := l.windowCache[f]
	if ws == nil {
		ws = new(windows)
		for i := range ws {
			ws[i] = newWindow(f, len(p.Chunks))
		}
		l.windowCache[f] = ws
	}
	l.flowState = flowState{
		job:           j,
		program:       p,
		flow:          f,
		executor:      exec,
		partition:     partitionOf(j, l.cfg.SubChunk),
		windows:       ws,
		sends:         l.sends[:0],
		recvs:         l.recvs[:0],
		starved:       l.starved[:0],
		reserved:      l.reserved[:0],
		held:          max(f.PeakSlots, min(f.Slots, scratchOf(p.Schedule, j.Wire != nil).Chunks)),
		asyncResult:   j.DoneEvent != nil && !l.tracer.Detailed() && exec.hostReduction,
		registrations: registrations{budget: maxRegistered, warned: l.registrations.warned},
	}
	for i := range f.Out {
		l.sends = append(l.sends, l.channelOf(&f.Out[i], true))
	}
	for i := range f.In {
		l.recvs = append(l.recvs, l.channelOf(&f.In[i], false))
	}
	return exec.allocSlots(l)
}

// channelOf returns the channel of rt, with its cursor at the start.
func (l *loop) channelOf(rt *program.Route, sending bool) (c *channel) {
	switch {
	case rt.Local:
		c = l.localChannelOf(rt, sending)
	case sending:
		c = l.connections.out[rt.Peer]
	default:
		c = l.connections.in[rt.Peer]
	}
	c.reset(rt.Ops)
	return c
}

// finished reports whether the flow is complete.
func (l *loop) finished() bool {
	return l.base == l.partition.windows && l.connections.fingerprints.pending == 0
}

// progress posts ready operations and handles completions without blocking. It returns the number
// of events processed.
func (l *loop) progress() (n int, err error) {
	n = l.advanceWindows() + l.retryStarved()
	for _, c := range l.recvs {
		n += l.postReceives(c)
	}
	for _, c := range l.sends {
		n += l.postSends(c)
	}
	if l.err != nil {
		return 0, l.rootCause(l.err)
	}
	polled, err := l.tr.Poll(l.completions[:])
	if err != nil {
		return 0, err
	}
	for i := range l.completions[:polled] {
		if err := l.complete(&l.completions[i]); err != nil {
			return 0, err
		}
	}
	n += polled + l.pollQueues()
	if n > 0 && l.err == nil && l.program.Mixed() {
		l.publishLocal()
	}
	return n, l.err
}

// advanceWindows retires completed windows in order and starts new ones. It returns the number of
// windows retired or started.
func (l *loop) advanceWindows() (touched int) {
	for ; l.base < l.started && l.windowDone(l.windows[l.base%windowsInFlight]); l.base++ {
		l.fail(l.deregister(l.windows[l.base%windowsInFlight]))
		touched++
	}
	for l.started < l.partition.windows && l.started < l.base+l.maxWindows {
		w := l.windows[l.started%windowsInFlight]
		w.reset(l.program, l.flow, &l.partition, l.started)
		l.started++
		touched++
		for _, i := range l.flow.Roots {
			for u := range subChunksPerWindow {
				l.startIfReady(w, i, u)
			}
		}
	}
	return touched
}

// windowDone reports whether w is complete, apart from asynchronous copies of the final results.
func (l *loop) windowDone(w *window) bool {
	return w.pending == 0 || l.asyncResult && l.started == l.partition.windows && w.pending == w.asyncCopies
}

// locate returns the region and offset of sub-chunk u of o's chunk at location loc. off is
// the offset of the sub-chunk within the chunk.
func (l *loop) locate(w *window, o *program.Op, loc program.Location, off, u int) (transport.MemoryRegion, int) {
	chunk := l.program.Chunks[o.Chunk]
	switch loc.In {
	case program.Slot:
		return l.executor.slots.At(*w.slotOf(loc.N, u))
	case program.Source:
		regionOff, _ := l.job.Layout.Source(l.program.Rank, chunk)
		return l.job.Source.Region, l.job.Source.Off + regionOff + l.bufferBytes(off)
	}
	regionOff, _ := l.job.Layout.Result(l.program.Rank, chunk)
	return l.job.Result.Region, l.job.Result.Off + regionOff + l.bufferBytes(off)
}

// memoryAt returns n bytes at offset off of o's chunk at location loc.
func (l *loop) memoryAt(w *window, o *program.Op, loc program.Location, off, n, u int) mem.Memory {
	region, regionOff := l.locate(w, o, loc, off, u)
	if loc.In != program.Slot {
		n = l.bufferBytes(n)
	}
	return region.Memory().Slice(regionOff, n)
}

// subChunkTag hashes the position of a sub-chunk into a message tag that the receiver verifies.
func subChunkTag(chunk, window, u int) uint32 {
	return uint32(chunk)*0x9e3779b1 ^ uint32(window*subChunksPerWindow+u+1)*0x85ebca6b
}

// fail records err unless the run has already failed. A nil err has no effect.
func (l *loop) fail(err error) {
	if l.err == nil {
		l.err = err
	}
}

// pollQueue appends the IDs of q's completed work to ids. A queue error fails the run.
func (l *loop) pollQueue(q *staging.Queue, ids []uint64) []uint64 {
	ids, err := q.Poll(ids)
	l.fail(err)
	return ids
}

// unexpectedMessage returns the protocol error for a lost, duplicated or reordered message.
func unexpectedMessage(tr transport.Transport, c *transport.Completion, want string) error {
	return &transport.OpError{Transport: tr.Caps().Name, Op: "recv", Peer: c.Peer.Rank,
		Err: fmt.Errorf("%w: received operation %d, tag %#x, %d bytes; want %s", transport.ErrProtocol, c.Seq, c.Tag, c.N, want)}
}
