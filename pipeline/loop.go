package pipeline

import (
	"context"
	"runtime"

	"github.com/ringo-ccl/ringo/internal/engine/intranode"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// pollBatch is how many completions are reaped at a time.
const pollBatch = 64

// cancelCheckInterval is how many busy turns of the loop pass between two looks at the context.
const cancelCheckInterval = 64

// loop runs flows: it posts what can be posted and reaps what is done, until nothing is left. The goroutine that runs it owns all of it.
type loop struct {
	cfg            *Config
	tr             transport.Transport
	control        *job.Control
	tracer         *trace.Tracer
	connections    *connections
	node           *intranode.Node // nil: no rank shares memory with this one
	windowCache    map[*program.Flow]*windows
	stagedPrograms map[*program.Program]*program.Program // which do the same, but copy from and to buffers
	ids            []uint64                              // scratch
	operands       []mem.Memory                          // scratch
	completions    [pollBatch]transport.Completion
	flowState
}

// windows are those in flight, by number modulo windowsInFlight.
type windows [windowsInFlight]*window

// flowState is the flow that runs, and how far it is.
type flowState struct {
	job           *job.Job
	program       *program.Program
	flow          *program.Flow
	executor      *executor // where its sub-chunks are worked on
	partition     partition
	windows       *windows
	base, started int        // the oldest window in flight, and how many have begun
	maxWindows    int        // windows at a time
	depth         int        // sub-chunks in flight on each connection
	sends, recvs  []*channel // the flow's routes
	starved       []uint64   // tickets of work that found no free slot
	staged        bool       // buffers are only copied from and to
	asyncResult   bool       // a device may still copy the result when the run returns
	registrations registrations
	err           error
}

// runAt runs a flow at a site. Where the buffers are out of reach there, or have another type, it is one that copies from and to them.
func (l *loop) runAt(ctx context.Context, j *Job, p *program.Program, f *program.Flow, s *executor) error {
	if s.hostReduction || j.Wire != nil {
		staged := l.stagedPrograms[p]
		if staged == nil {
			var err error
			if staged, err = program.CompileStaged(p.Schedule, p.Rank); err != nil {
				return err
			}
			l.stagedPrograms[p] = staged
		}
		p, f = staged, staged.Parts[0].Flow
	}
	return l.turnUntilDone(ctx, j, p, f, s)
}

// turnUntilDone runs f, a part of p, for j at a site. The peers are connected.
func (l *loop) turnUntilDone(ctx context.Context, j *job.Job, p *program.Program, f *program.Flow, s *executor) error {
	if err := l.start(j, p, f, s); err != nil {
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
		if l.executor.busy() { // which wakes nobody
			runtime.Gosched()
			continue
		}
		l.control.SetWaitingFor(l.blockedOn())
		if err := l.tr.Wait(ctx); err != nil {
			return l.control.CauseOr(ctx, err)
		}
	}
	l.control.SetWaitingFor(-1)
	return nil
}

// start readies the loop for a flow and posts the stamps.
func (l *loop) start(j *job.Job, p *program.Program, f *program.Flow, s *executor) error {
	if err := l.prepare(j, p, f, s); err != nil {
		return err
	}
	return l.postFingerprints()
}

// prepare takes all that a flow needs before the first message.
func (l *loop) prepare(j *job.Job, p *program.Program, f *program.Flow, s *executor) error {
	ws := l.windowCache[f]
	if ws == nil {
		ws = new(windows)
		for i := range ws {
			ws[i] = newWindow(f, len(p.Chunks))
		}
		l.windowCache[f] = ws
	}
	layout := &j.Layout
	if j.Wire != nil {
		layout = &j.Wire.Job.Layout
	}
	l.flowState = flowState{job: j, program: p, flow: f, executor: s, partition: newPartition(layout, l.cfg.SubChunk), windows: ws, staged: s.hostReduction || j.Wire != nil, asyncResult: j.DoneEvent != nil && l.tracer == nil && s.hostReduction,
		sends: channelsOf(l.sends[:0], l.connections.out, f.Out), recvs: channelsOf(l.recvs[:0], l.connections.in, f.In), starved: l.starved[:0], registrations: registrations{budget: maxRegistered, warned: l.registrations.warned}}
	for i, c := range l.sends {
		c.reset(f.Out[i].Ops)
	}
	for i, c := range l.recvs {
		c.reset(f.In[i].Ops)
	}
	return s.allocSlots(l)
}

// finished says that nothing is left to do.
func (l *loop) finished() bool {
	return l.base == l.partition.windows && l.connections.fingerprints.pending == 0
}

// progress posts what can be posted, then reaps what is done, and returns how much that was.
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
	return n + polled + l.pollQueues(), l.err
}

// advanceWindows retires the oldest windows that are done and begins others in their place. It returns how many it touched.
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

// windowDone says that nothing is left to do for w, but perhaps for a device that copies the last results.
func (l *loop) windowDone(w *window) bool {
	return w.pending == 0 || l.asyncResult && l.started == l.partition.windows && w.pending == w.asyncCopies
}

// blockedOn is the rank that the run waits for: one whose data is due, else one that does not take ours, else -1.
func (l *loop) blockedOn() int {
	for _, c := range l.recvs {
		if c.inFlight > 0 {
			return c.peer
		}
	}
	if l.connections.fingerprints.pending > 0 && len(l.recvs) > 0 {
		return l.recvs[0].peer
	}
	for _, c := range l.sends {
		if c.inFlight > 0 {
			return c.peer
		}
	}
	return -1
}
