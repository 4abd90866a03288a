package flight

import (
	"context"
	"log/slog"
	"runtime/debug"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/observe"
)

// Guard returns an observer that passes events to o, recovers from its panics, and logs the first panic. It
// returns nil if o is nil. The program could not safely recover from such a panic itself: some events come from
// background goroutines, and others arrive while a transport is still accessing the caller's buffers.
func Guard(o observe.Observer, log *slog.Logger) observe.Observer {
	if o == nil {
		return nil
	}
	return &guard{Observer: o, log: log}
}

type guard struct {
	observe.Observer
	log    *slog.Logger
	logged atomic.Bool
}

// Observe implements observe.Observer.
func (g *guard) Observe(ctx context.Context, e observe.Event) {
	defer func() {
		v := recover()
		if v == nil {
			return
		}
		if alreadyLogged := g.logged.Swap(true); !alreadyLogged {
			g.log.Error("Config.Observer panicked; the group continues and will not log further panics",
				"panic", v, "stack", string(debug.Stack()))
		}
	}()
	g.Observer.Observe(ctx, e)
}
