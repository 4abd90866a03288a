package allreduce

import (
	"context"

	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/transport"
)

// A collectiveWait lets a caller that waits in a collective advance the other started work, by the rules of
// package progress. It is the job.Waiter of the group's runner. Most small collectives never have to wait. Only
// the driver of the queue uses it.
type collectiveWait struct {
	wait    progress.Wait
	spinner spinwait.Spinner
	waited  bool // the running collective has used wait

	// These are set only while the queue runs a collective.
	onWorker bool         // the worker runs it, so no caller waits here
	timed    bool         // others are queued behind it, so runFirst needs long
	since    observe.Time // when the wait began, if it is timed
	long     bool         // a timed wait has lasted for progress.HandoffDelay
}

func (w *collectiveWait) init(set *progress.Set, host transport.Host) {
	w.spinner = progress.NewSpinner(host)
	w.wait = set.NewWait(&w.spinner)
}

// reset prepares w for the next collectives.
func (w *collectiveWait) reset(onWorker, timed bool) {
	w.onWorker = onWorker
	w.timed = timed
	w.long = false
}

// HasOtherWork implements job.Waiter.
func (w *collectiveWait) HasOtherWork() bool { return !w.onWorker && w.wait.ShouldSpin() }

// Spin implements job.Waiter.
func (w *collectiveWait) Spin(restart bool) (again bool) {
	if w.onWorker {
		return false
	}

	w.noteWait()
	if restart {
		w.wait.Restart()
	}
	return w.wait.Spin()
}

// Block implements job.Waiter.
func (w *collectiveWait) Block() {
	if w.onWorker {
		return
	}

	w.noteWait()
	if handedOff := w.wait.Begin(); handedOff {
		spinwait.Gosched() // see progress.Set.BeginWait
	}
}

func (w *collectiveWait) noteWait() {
	if !w.waited && w.timed {
		w.since = observe.Now()
	}
	w.waited = true
}

// end follows each collective.
func (w *collectiveWait) end() {
	if w.waited {
		w.endWait()
	}
}

func (w *collectiveWait) endWait() {
	if w.timed && observe.Now().Sub(w.since) >= progress.HandoffDelay {
		w.long = true
	}
	w.waited = false
	w.wait.End()
}

// control runs f, which waits for other ranks through the store, as the control operation with the given name.
func (g *Group) control(ctx context.Context, name string, f func() error) error {
	g.progress.BeginWait()
	defer g.progress.EndWait()
	return g.noteMismatch(g.log.Control(ctx, name, f))
}
