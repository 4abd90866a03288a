package allreduce

import (
	"context"
	"runtime"

	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/observe"
)

// A collectiveWait tells progress.Set when a caller is blocked in a collective, so that Progress can run
// other started work in the background meanwhile. The wait lasts from the first time that the runner has to
// wait until the collective ends. Most small collectives never have to wait. A collectiveWait is guarded by
// Group.mu.
type collectiveWait struct {
	progress *progress.Set
	wait     progress.Wait

	// These are set only while the queue runs a collective.
	onWorker bool         // the worker runs it, so no caller waits here
	timed    bool         // others are queued behind it, so runNext needs long
	since    observe.Time // when the wait began, if it is timed
	long     bool         // a timed wait has lasted for progress.HandoffDelay
}

// reset prepares w for the next collectives.
func (w *collectiveWait) reset(onWorker, timed bool) {
	w.onWorker = onWorker
	w.timed = timed
	w.long = false
}

// begin is called by the runner whenever it has to wait.
func (w *collectiveWait) begin() {
	if w.wait.Begun() || w.onWorker {
		return
	}

	if w.timed {
		w.since = observe.Now()
	}
	if handedOff := w.wait.Begin(w.progress); handedOff {
		runtime.Gosched() // see progress.Set.BeginWait
	}
}

// end follows each collective.
func (w *collectiveWait) end() {
	if !w.wait.Begun() {
		return
	}

	if w.timed && observe.Now().Sub(w.since) >= progress.HandoffDelay {
		w.long = true
	}
	w.wait.End()
}

// control runs f, which waits for other ranks through the store, as the control operation with the given name.
func (g *Group) control(ctx context.Context, name string, f func() error) error {
	g.progress.BeginWait()
	defer g.progress.EndWait()
	return g.noteMismatch(g.log.Control(ctx, name, f))
}
