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

// maxReaped is how many completions are reaped at a time.
const maxReaped = 64

// lookUp is how many busy turns of the loop pass between two looks at the context.
const lookUp = 64

// loop runs flows: it posts what can be posted and reaps what is done, until nothing is left. The goroutine that runs it owns all of it.
type loop struct {
	cfg      *Config
	tr       transport.Transport
	stop     *job.Stop
	meter    *trace.Meter
	links    *links
	node     *intranode.Node // nil: no rank shares memory with this one
	memory   map[*program.Flow]*windows
	stagedOf map[*program.Program]*program.Program // which do the same, but copy from and to buffers
	tickets  []uint64                              // scratch
	operands []mem.Memory                          // scratch
	comps    [maxReaped]transport.Completion
	run
}

// windows are those in flight, by number modulo windowsInFlight.
type windows [windowsInFlight]*window

// run is the flow that runs, and how far it is.
type run struct {
	job          *job.Job
	program      *program.Program
	flow         *program.Flow
	site         *site // where its sub-chunks are worked on
	units        units
	windows      *windows
	base, begun  int        // the oldest window in flight, and how many have begun
	inFlight     int        // windows at a time
	depth        int        // sub-chunks in flight on each connection
	sends, recvs []*channel // the flow's routes
	starved      []uint64   // tickets of work that found no free slot
	staged       bool       // buffers are only copied from and to
	early        bool       // a device may still copy the result when the run returns
	loose        registrations
	failure      error
}

// runAt runs a flow at a site. Where the buffers are out of reach there, or have another type, it is one that copies from and to them.
func (l *loop) runAt(ctx context.Context, j *Job, p *program.Program, f *program.Flow, s *site) error {
	if s.hosted || j.Wire != nil {
		staged := l.stagedOf[p]
		if staged == nil {
			var err error
			if staged, err = program.CompileStaged(p.Rule, p.Rank); err != nil {
				return err
			}
			l.stagedOf[p] = staged
		}
		p, f = staged, staged.Parts[0].Flow
	}
	return l.turnUntilDone(ctx, j, p, f, s)
}

// turnUntilDone runs f, a part of p, for j at a site. The peers are connected.
func (l *loop) turnUntilDone(ctx context.Context, j *job.Job, p *program.Program, f *program.Flow, s *site) error {
	if err := l.start(j, p, f, s); err != nil {
		return err
	}
	for turns := 0; !l.finished(); turns++ {
		n, err := l.turn()
		if err != nil {
			return err
		}
		if n > 0 {
			l.stop.Await(-1)
			if turns%lookUp != 0 {
				continue
			}
		}
		if err := l.stop.Err(ctx); err != nil {
			return err
		}
		if n > 0 {
			continue
		}
		if l.site.busy() { // which wakes nobody
			runtime.Gosched()
			continue
		}
		l.stop.Await(l.missing())
		if err := l.tr.Wait(ctx); err != nil {
			return l.stop.Because(ctx, err)
		}
	}
	l.stop.Await(-1)
	return nil
}

// start readies the loop for a flow and posts the stamps.
func (l *loop) start(j *job.Job, p *program.Program, f *program.Flow, s *site) error {
	if err := l.prepare(j, p, f, s); err != nil {
		return err
	}
	return l.postStamps()
}

// prepare takes all that a flow needs before the first message.
func (l *loop) prepare(j *job.Job, p *program.Program, f *program.Flow, s *site) error {
	ws := l.memory[f]
	if ws == nil {
		ws = new(windows)
		for i := range ws {
			ws[i] = newWindow(f, len(p.Chunks))
		}
		l.memory[f] = ws
	}
	layout := &j.Layout
	if j.Wire != nil {
		layout = &j.Wire.Job.Layout
	}
	l.run = run{job: j, program: p, flow: f, site: s, units: newUnits(layout, l.cfg.SubChunk), windows: ws, staged: s.hosted || j.Wire != nil, early: j.Then != nil && l.meter == nil && s.hosted,
		sends: channelsOf(l.sends[:0], l.links.out, f.Out), recvs: channelsOf(l.recvs[:0], l.links.in, f.In), starved: l.starved[:0], loose: registrations{left: maxRegistered, warned: l.loose.warned}}
	for i, c := range l.sends {
		c.rewind(f.Out[i].Ops)
	}
	for i, c := range l.recvs {
		c.rewind(f.In[i].Ops)
	}
	return s.open(l)
}

// finished says that nothing is left to do.
func (l *loop) finished() bool { return l.base == l.units.windows && l.links.stamps.left == 0 }

// turn posts what can be posted, then reaps what is done, and returns how much that was.
func (l *loop) turn() (n int, err error) {
	n = l.beginWindows() + l.feed()
	for _, c := range l.recvs {
		n += l.postReceives(c)
	}
	for _, c := range l.sends {
		n += l.postSends(c)
	}
	if l.failure != nil {
		return 0, l.rootCause(l.failure)
	}
	came, err := l.tr.Poll(l.comps[:])
	if err != nil {
		return 0, err
	}
	for i := range l.comps[:came] {
		if err := l.reap(&l.comps[i]); err != nil {
			return 0, err
		}
	}
	return n + came + l.reapWork(), l.failure
}

// beginWindows retires the oldest windows that are done and begins others in their place. It returns how many it touched.
func (l *loop) beginWindows() (touched int) {
	for ; l.base < l.begun && l.ended(l.windows[l.base%windowsInFlight]); l.base++ {
		l.fail(l.deregister(l.windows[l.base%windowsInFlight]))
		touched++
	}
	for l.begun < l.units.windows && l.begun < l.base+l.inFlight {
		w := l.windows[l.begun%windowsInFlight]
		w.begin(l.program, l.flow, &l.units, l.begun)
		l.begun++
		touched++
		for _, i := range l.flow.Free {
			for u := range windowUnits {
				l.follow(w, i, u)
			}
		}
	}
	return touched
}

// ended says that nothing is left to do for w, but perhaps for a device that copies the last results.
func (l *loop) ended(w *window) bool {
	return w.left == 0 || l.early && l.begun == l.units.windows && w.left == w.lateCopies
}

// missing is the rank that the run waits for: one whose data is due, else one that does not take ours, else -1.
func (l *loop) missing() int {
	for _, c := range l.recvs {
		if c.flying > 0 {
			return c.peer
		}
	}
	if l.links.stamps.left > 0 && len(l.recvs) > 0 {
		return l.recvs[0].peer
	}
	for _, c := range l.sends {
		if c.flying > 0 {
			return c.peer
		}
	}
	return -1
}
