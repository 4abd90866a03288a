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
func (k *rank) listen() transport.Listener {
	k.Helper()
	if k.listener == nil {
		l, err := k.tr.Listen(k.ctx)
		if err != nil {
			k.Fatalf("rank %d: Listen: %v", k.n, err)
		}
		k.listener = l
	}
	return k.listener
}

// idle reports whether nothing is outstanding.
func (k *rank) idle() bool { return len(k.pending) == 0 }

// poll calls Poll once, records the completions and returns their number.
func (k *rank) poll() int {
	k.Helper()
	if k.killed {
		return 0
	}
	n, err := k.tr.Poll(k.scratch[:])
	if err != nil && !(k.closed && errors.Is(err, transport.ErrClosed)) {
		k.Fatalf("rank %d: Poll: %v%s", k.n, err, k.outstanding())
	}
	for _, c := range k.scratch[:n] {
		k.complete(c)
	}
	return n
}

// complete validates c and records it in its operation.
func (k *rank) complete(c transport.Completion) {
	k.Helper()
	t := k.pending[c.ID]
	if t == nil {
		k.Errorf("rank %d: completion for an unknown or completed request: %+v", k.n, c)
		return
	}
	delete(k.pending, c.ID)
	t.done, t.got = true, c
	if c.Peer != t.conn.Peer() {
		k.Errorf("%v: completed with peer %+v", t, c.Peer)
	}
}

// close closes the transport and its listener.
func (k *rank) close() {
	k.Helper()
	k.closed = true
	if k.listener != nil {
		if err := k.listener.Close(); err != nil {
			k.Errorf("rank %d: close listener: %v", k.n, err)
		}
	}
	if err := k.tr.Close(); err != nil && !k.killed {
		k.Errorf("rank %d: Close: %v", k.n, err)
	}
}

// finish closes the rank, checks that every request completes, and closes the regions.
func (k *rank) finish() {
	k.Helper()
	k.close()
	end := time.Now().Add(testTimeout)
	for k.poll() > 0 || !k.idle() && !k.killed {
		if time.Now().After(end) {
			k.Errorf("rank %d: requests did not complete after Close%s", k.n, k.outstanding())
			break
		}
		time.Sleep(20 * time.Microsecond)
	}
	for _, m := range k.regions {
		if err := m.release(); err != nil && !k.killed {
			k.Errorf("rank %d: close region: %v", k.n, err)
		}
	}
}

// kill simulates a crash of the rank.
func (k *rank) kill() {
	k.Helper()
	k.closed, k.killed = true, true
	if err := k.cfg.Kill(k.tr); err != nil {
		k.Fatalf("rank %d: Kill: %v", k.n, err)
	}
}
