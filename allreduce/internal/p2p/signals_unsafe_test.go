package p2p_test

import (
	"reflect"
	"sync"

	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/allreduce/internal/p2p"
)

// ignoreSignals makes r attend to its peers only for its own messages, as if it were stopped until then. The result
// is closed by the first signal of a closing peer. Signals bypass the transport, so the spy cannot do this.
func (r *rank) ignoreSignals() (signaled <-chan struct{}) {
	group := reflect.ValueOf(r.Group).Elem()
	monitor := (*health.Monitor)(group.FieldByName("health").UnsafePointer())
	engine := (*p2p.Engine)(group.FieldByName("p2p").UnsafePointer())

	ignored := make(chan struct{})
	monitor.WatchMessages(deafEngine{engine, sync.OnceFunc(func() { close(ignored) })})
	return ignored
}

type deafEngine struct {
	*p2p.Engine
	onClosing func()
}

func (e deafEngine) HandleSignal(_ int, closing bool) {
	if closing {
		e.onClosing()
	}
}
