package transporttest

import (
	"context"
	"errors"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// rank is a transport under test, with its requests and regions.
type rank struct {
	*fixture
	number    int
	tr        transport.Transport
	listener  transport.Listener    // nil before listen, or if a check has closed it
	pending   map[uint64]*operation // outstanding, by ID
	regions   []*region
	posts     uint64 // attempts so far, from which request IDs are derived
	completed int    // requests so far
	closed    bool   // Close or Kill was called
	killed    bool
	scratch   [7]transport.Completion
}

// listen returns the rank's listener, which it creates on first use.
func (r *rank) listen() transport.Listener {
	r.Helper()
	if r.listener == nil {
		l, err := r.tr.Listen(r.ctx)
		if err != nil {
			r.Fatalf("rank %d: Listen: %v", r.number, err)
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

	// checkOneOwner sets r.closed from another goroutine, just before Close. Only ErrClosed orders that
	// write before this read, so the error must be tested first.
	expected := errors.Is(err, transport.ErrClosed) && r.closed
	if err != nil && !expected {
		r.Fatalf("rank %d: Poll: %v%s", r.number, err, r.outstanding())
	}

	for _, c := range r.scratch[:n] {
		r.complete(c)
	}
	return n
}

// pollAlone gives op a chance to complete while no other rank is polled. It need not complete.
func (r *rank) pollAlone(op *operation) {
	r.Helper()
	const maxPolls = 1000
	for i := 0; i < maxPolls && !op.done; i++ {
		r.poll()
	}
}

// complete records c in its operation. For every completion in the suite, it checks that the ID and
// the Peer are right (TagEcho) and that no request completes twice (CloseUnblocks).
func (r *rank) complete(c transport.Completion) {
	r.Helper()
	op := r.pending[c.ID]
	if op == nil {
		r.Errorf("rank %d: completion for an unknown or completed request: %+v", r.number, c)
		return
	}

	delete(r.pending, c.ID)
	op.done = true
	op.got = c
	op.order = r.completed
	r.completed++
	if c.Peer != op.conn.Peer() {
		r.Errorf("%v: completed with peer %+v", op, c.Peer)
	}
}

// waitFor alternates Poll and Wait until done returns true.
func (r *rank) waitFor(ctx context.Context, done func() bool) error {
	for {
		r.poll()
		if done() {
			return nil
		}
		if err := r.tr.Wait(ctx); err != nil {
			return err
		}
	}
}

// waitAsync runs waitFor with a timeout in a new goroutine, which owns r until it sends the result.
func (r *rank) waitAsync(limit time.Duration, done func() bool) <-chan error {
	result := make(chan error, 1)
	go func() {
		defer close(result) // poll may fail the test and end the goroutine
		ctx, cancel := context.WithTimeout(r.ctx, limit)
		defer cancel()
		result <- r.waitFor(ctx, done)
	}()
	return result
}

// waitUntilError calls Wait in a new goroutine until it fails, and sends the error.
func (r *rank) waitUntilError(ctx context.Context) <-chan error {
	result := make(chan error, 1)
	go func() {
		for {
			if err := r.tr.Wait(ctx); err != nil {
				result <- err
				return
			}
		}
	}()
	return result
}

// close closes the transport and its listener.
func (r *rank) close() {
	r.Helper()
	r.closed = true
	if r.listener != nil {
		if err := r.listener.Close(); err != nil {
			r.Errorf("rank %d: close listener: %v", r.number, err)
		}
	}

	err := r.tr.Close()
	if err != nil && !r.killed {
		r.Errorf("rank %d: Close: %v", r.number, err)
	}
}

// finish closes the rank, checks that every request completes, and closes the regions.
func (r *rank) finish() {
	r.Helper()
	r.close()
	if !r.killed {
		r.drain()
	}

	for _, reg := range r.regions {
		err := reg.release()
		if err != nil && !r.killed {
			r.Errorf("rank %d: close region: %v", r.number, err)
		}
	}
}

// drain polls a closed rank until all its requests have completed and Poll returns nothing more.
func (r *rank) drain() {
	r.Helper()
	deadline := time.Now().Add(testTimeout)
	for {
		completed := r.poll()
		if completed == 0 && r.idle() {
			return
		}
		if time.Now().After(deadline) {
			r.Errorf("rank %d: requests did not complete after Close%s", r.number, r.outstanding())
			return
		}
		time.Sleep(idleSleep)
	}
}

// kill simulates a crash of the rank.
func (r *rank) kill() {
	r.Helper()
	r.closed = true
	r.killed = true
	if err := r.cfg.Kill(r.tr); err != nil {
		r.Fatalf("rank %d: Kill: %v", r.number, err)
	}
}
