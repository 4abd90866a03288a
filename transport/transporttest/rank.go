package transporttest

import (
	"errors"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// rank is a transport under test, with its requests and regions.
type rank struct {
	*fixture
	n        int
	tr       transport.Transport
	listener transport.Listener
	pending  map[uint64]*operation // outstanding, by ID
	regions  []*region
	lastID   uint64
	closed   bool // Close or Kill was called
	killed   bool
	scratch  [7]transport.Completion
}

// listen returns the rank's listener.
func (r *rank) listen() transport.Listener {
	r.Helper()
	if r.listener == nil {
		l, err := r.tr.Listen(r.ctx)
		if err != nil {
			r.Fatalf("rank %d: Listen: %v", r.n, err)
		}
		r.listener = l
	}
	return r.listener
}

// idle reports whether the rank has no outstanding requests.
func (r *rank) idle() bool { return len(r.pending) == 0 }

// poll calls Poll once, records the completions and returns their number.
func (r *rank) poll() int {
	r.Helper()
	if r.killed {
		return 0
	}
	n, err := r.tr.Poll(r.scratch[:])
	if err != nil && !(r.closed && errors.Is(err, transport.ErrClosed)) {
		r.Fatalf("rank %d: Poll: %v%s", r.n, err, r.outstanding())
	}
	for _, c := range r.scratch[:n] {
		r.complete(c)
	}
	return n
}

// complete validates c and records it in its operation.
func (r *rank) complete(c transport.Completion) {
	r.Helper()
	op := r.pending[c.ID]
	if op == nil {
		r.Errorf("rank %d: completion for an unknown or completed request: %+v", r.n, c)
		return
	}
	delete(r.pending, c.ID)
	op.done, op.got = true, c
	if c.Peer != op.conn.Peer() {
		r.Errorf("%v: completed with peer %+v", op, c.Peer)
	}
}

// close closes the transport and its listener.
func (r *rank) close() {
	r.Helper()
	r.closed = true
	if r.listener != nil {
		if err := r.listener.Close(); err != nil {
			r.Errorf("rank %d: close listener: %v", r.n, err)
		}
	}
	if err := r.tr.Close(); err != nil && !r.killed {
		r.Errorf("rank %d: Close: %v", r.n, err)
	}
}

// finish closes the rank, checks that every request completes, and closes the regions.
func (r *rank) finish() {
	r.Helper()
	r.close()
	end := time.Now().Add(testTimeout)
	for r.poll() > 0 || !r.idle() && !r.killed {
		if time.Now().After(end) {
			r.Errorf("rank %d: requests did not complete after Close%s", r.n, r.outstanding())
			break
		}
		time.Sleep(20 * time.Microsecond)
	}
	for _, reg := range r.regions {
		if err := reg.release(); err != nil && !r.killed {
			r.Errorf("rank %d: close region: %v", r.n, err)
		}
	}
}

// kill simulates a crash of the rank.
func (r *rank) kill() {
	r.Helper()
	r.closed, r.killed = true, true
	if err := r.cfg.Kill(r.tr); err != nil {
		r.Fatalf("rank %d: Kill: %v", r.n, err)
	}
}
