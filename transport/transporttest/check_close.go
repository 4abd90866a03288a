package transporttest

import (
	"errors"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// backlog is a set of unmatched receives and large unmatched sends on one endpoint.
type backlog struct {
	recvs, sends []*operation
}

func postBacklog(l *endpoint) backlog {
	const size = 128 << 10
	var w backlog
	m := l.filled(size, 1)
	for range 3 {
		w.recvs = append(w.recvs, l.recv(nil, 0, 0))
		w.sends = append(w.sends, l.send(m, 0, size, 0, 0))
	}
	return w
}

// done reports whether everything has completed.
func (w backlog) done() bool {
	for _, t := range slices.Concat(w.recvs, w.sends) {
		if !t.done {
			return false
		}
	}
	return true
}

// wantError checks that all requests failed with cause. Sends may also have succeeded.
func (w backlog) wantError(r *fixture, cause error) {
	r.Helper()
	for _, t := range w.recvs {
		r.wantError(t.got.Err, cause)
	}
	for _, t := range w.sends {
		if t.got.Err != nil {
			r.wantError(t.got.Err, cause)
		}
	}
}

func checkCloseUnblocks(r *fixture) {
	for _, wholeTransport := range []bool{false, true} {
		for _, peerLoaded := range []bool{false, true} {
			checkClose(r, wholeTransport, peerLoaded)
		}
	}
	checkCloseBothReceive(r)
}

// checkClose closes a connection or its transport while one end has a backlog.
func checkClose(r *fixture, wholeTransport, peerLoaded bool) {
	a, b := r.pair()
	loaded, cause := a, transport.ErrClosed
	if peerLoaded {
		loaded, cause = b, transport.ErrPeerClosed
	}
	w := postBacklog(loaded)
	end := a.conn.Close
	if wholeTransport {
		a.closed, end = true, a.tr.Close
	}
	if err := end(); err != nil {
		r.Errorf("close: %v", err)
	}
	r.mustPollUntil(testTimeout, w.done)
	w.wantError(r, cause)
	r.pollBriefly()
	a.wantPostError(a.trySend, transport.ErrClosed)
	a.wantPostError(a.tryRecv, transport.ErrClosed)
	b.wantPostError(b.tryRecv, transport.ErrPeerClosed)
	b.wantPostError(b.trySend, transport.ErrPeerClosed)
	if err := b.conn.Close(); err != nil {
		r.Errorf("close a connection that the peer has closed: %v", err)
	}
}

// checkCloseBothReceive closes a connection while both ends have outstanding receives and the peer
// sleeps in Wait.
func checkCloseBothReceive(r *fixture) {
	a, b := r.pair()
	local := []*operation{a.recv(nil, 0, 0), a.recv(a.region(9), 0, 9)}
	remote := []*operation{b.recv(nil, 0, 0), b.recv(b.region(9), 0, 9)}
	asleep := b.waitAsync(testTimeout, func() bool { return remote[0].done && remote[1].done })
	time.Sleep(pause)
	if err := a.conn.Close(); err != nil {
		r.Errorf("close: %v", err)
	}
	if err := a.waitFor(r.ctx, func() bool { return local[0].done && local[1].done }); err != nil {
		r.Errorf("wait for the requests of a closed connection: %v", err)
	}
	if err := <-asleep; err != nil {
		r.Fatalf("Wait did not return after the peer closed: %v%s", err, r.outstanding())
	}
	for i := range local {
		r.wantError(local[i].got.Err, transport.ErrClosed)
		r.wantError(remote[i].got.Err, transport.ErrPeerClosed)
	}
	if err := a.conn.Close(); err != nil {
		r.Errorf("close again: %v", err)
	}
}

// pollBriefly polls all ranks for a short time to detect duplicate or unexpected completions.
func (r *fixture) pollBriefly() {
	r.Helper()
	r.pollUntil(2*time.Millisecond, func() bool { return false })
}

func checkCloseDelivers(r *fixture) {
	const size = 10000
	a, b := r.pair()
	src, dst := a.filled(size, 1), b.region(2*size)
	t := b.recv(dst, 0, size)
	s, late := a.send(src, 0, size, 0, 0), a.send(src, 0, size, 0, 0)
	for i := 0; i < 1000 && !late.done; i++ {
		a.poll()
	}
	r.mustPollUntil(testTimeout, func() bool { return s.done })
	if err := a.conn.Close(); err != nil {
		r.Errorf("close: %v", err)
	}
	r.await(late, t)
	b.wantSuccess(t, size)
	dst.wantBytes("a message whose sender closed", 0, src.b)
	if late.got.Err == nil { // it completed before its receive was posted
		t = b.recv(dst, size, size)
		r.await(t)
		b.wantSuccess(t, size)
		dst.wantBytes("message received after its sender closed", size, src.b)
	}
	b.wantPostError(b.tryRecv, transport.ErrPeerClosed)
}

func checkPeerDeath(r *fixture) {
	if r.cfg.Kill == nil {
		r.Skip("Config.Kill is nil")
	}
	for _, sending := range []bool{false, true} {
		a, b := r.pair()
		a.exchange(b)
		var w backlog
		if sending {
			w = postBacklog(a)
		} else {
			w.recvs = append(w.recvs, a.recv(nil, 0, 0), a.recv(a.region(9), 0, 9))
		}
		asleep := a.waitAsync(r.cfg.PeerTimeout+testTimeout/2, w.done)
		time.Sleep(pause)
		died := time.Now()
		b.kill()
		if err := <-asleep; err != nil && !errors.Is(err, transport.ErrPeerLost) {
			r.Fatalf("Wait did not return within %v of the peer's death: %v%s", time.Since(died), err, r.outstanding())
		}
		r.mustPollUntil(testTimeout, w.done)
		w.wantError(r, transport.ErrPeerLost)
		a.wantPostError(a.tryRecv, transport.ErrPeerLost)
		a.wantPostError(a.trySend, transport.ErrPeerLost)
		r.pollBriefly()
	}
}
