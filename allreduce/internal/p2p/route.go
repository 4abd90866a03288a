package p2p

import (
	"cmp"
	"context"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/transport"
)

// A route is a transport and the state that its peers share.
type route struct {
	name         string
	tr           transport.Transport
	caps         transport.Caps
	domain       *buffers.Domain
	fragmentSize int
	messages     int // of incomplete transfers
}

// routeTo returns the route to rank, and opens it on first use.
func (e *Engine) routeTo(rank int) (*route, error) {
	name := e.cfg.Network.P2PTransport(rank)
	for _, r := range e.routes {
		if r.name == name {
			return r, nil
		}
	}
	tr, err := e.cfg.Network.OpenP2P(e.ctx, name)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(e.ctx, tr.Wake)
	r := &route{name: name, tr: tr, caps: tr.Caps(), domain: e.cfg.Buffers.Attach(tr)}
	r.fragmentSize = fragmentSize(r.caps, e.cfg.Size)
	e.routes = append(e.routes, r)
	return r, nil
}

// busyRoutes returns the routes that have messages. second is nil unless both do.
func (e *Engine) busyRoutes() (first, second *route) {
	for _, r := range e.routes {
		if r.messages > 0 {
			first, second = r, first
		}
	}
	return first, second
}

// spin polls all routes for a bounded time, which is much cheaper than a dualWait. It reports whether
// the poller has to look at the Engine again instead of blocking.
func (e *Engine) spin() bool {
	defer e.spinner.End()
	for again := e.spinner.Begin(); again; {
		e.blocked = true
		e.mu.Unlock()
		again = e.spinner.Yield()
		e.mu.Lock()
		if e.blocked = false; e.err != nil || e.step() || e.err != nil || e.woken {
			return true
		}
	}
	return false
}

// A dualWait waits for two transports at once, for the second on another goroutine.
type dualWait struct {
	first, second transport.Transport
	ended         atomic.Bool
	result        chan error // of the second
	helper        func()     // stored so that starting it does not allocate
}

// wait returns when either transport's Wait does. Neither is in use afterward.
func (w *dualWait) wait(ctx context.Context, first, second transport.Transport) error {
	if w.helper == nil {
		w.result = make(chan error, 1)
		w.helper = func() { w.result <- w.waitOne(context.Background(), w.second, w.first) }
	}
	w.first, w.second = first, second
	w.ended.Store(false)
	go w.helper()
	err := w.waitOne(ctx, first, second)
	return cmp.Or(err, <-w.result)
}

func (w *dualWait) waitOne(ctx context.Context, tr, other transport.Transport) error {
	err := tr.Wait(ctx)
	if !w.ended.Swap(true) { // a second Wake would end the next wait, and so on forever
		other.Wake()
	}
	return err
}
