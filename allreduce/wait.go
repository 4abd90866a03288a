package allreduce

import (
	"context"
	"runtime"

	"github.com/ringo-ccl/ringo/allreduce/internal/lifecycle"
	"github.com/ringo-ccl/ringo/observe"
)

// A collectiveWait tells the Progress of the Join that a caller waits within a collective. The wait lasts from the
// first time that the runner has to wait until the collective ends, so most small collectives have none. It is guarded by
// Group.mu.
type collectiveWait struct {
	progress *lifecycle.Progress
	begun    bool

	// These are set only while the queue runs a collective.
	onWorker bool         // it has no caller
	timed    bool         // others are queued behind it
	since    observe.Time // when the wait began, if it is timed
	long     bool         // a timed wait has lasted for lifecycle.HandoffDelay
}

// reset prepares w for the next collectives.
func (w *collectiveWait) reset(onWorker, timed bool) {
	w.onWorker = onWorker
	w.timed = timed
	w.long = false
}

// begin is called by the runner whenever it has to wait.
func (w *collectiveWait) begin() {
	if w.begun || w.onWorker {
		return
	}

	w.begun = true
	if w.timed {
		w.since = observe.Now()
	}
	if handedOff := w.progress.BeginWait(); handedOff {
		runtime.Gosched()
	}
}

// end follows each collective.
func (w *collectiveWait) end() {
	if !w.begun {
		return
	}

	w.begun = false
	if w.timed && observe.Now().Sub(w.since) >= lifecycle.HandoffDelay {
		w.long = true
	}
	w.progress.EndWait()
}

// control runs f, which waits for other ranks through the store, as the control operation with the given name.
func (g *Group) control(ctx context.Context, name string, f func() error) error {
	g.progress.BeginWait()
	defer g.progress.EndWait()

	return g.log.Control(ctx, name, f)
}
