package allreduce

import (
	"context"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/lifecycle"
)

// A collectiveWait tells the Progress of the Join that a caller waits within a collective. The wait lasts from the
// first time that the runner has to wait until the collective ends, so most small collectives have none. It is guarded by
// Group.mu.
type collectiveWait struct {
	progress *lifecycle.Progress
	onWorker bool // the collective has no caller

	begun bool
	since time.Time
	long  bool // a wait has lasted for lifecycle.HandoffDelay
}

// begin is called by the runner whenever it has to wait.
func (w *collectiveWait) begin() {
	if w.begun || w.onWorker {
		return
	}

	w.begun = true
	w.since = time.Now()
	w.progress.BeginWait()
}

// end follows each collective.
func (w *collectiveWait) end() {
	if !w.begun {
		return
	}

	w.begun = false
	w.long = w.long || time.Since(w.since) >= lifecycle.HandoffDelay
	w.progress.EndWait()
}

// control runs f, which waits for other ranks through the store, as the control operation with the given name.
func (g *Group) control(ctx context.Context, name string, f func() error) error {
	g.progress.BeginWait()
	defer g.progress.EndWait()

	return g.log.Control(ctx, name, f)
}
