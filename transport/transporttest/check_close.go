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

func postBacklog(e *endpoint) backlog {
	const size = 128 << 10
	var bl backlog
	reg := e.filled(size, 1)
	for range 3 {
		bl.recvs = append(bl.recvs, e.recv(nil, 0, 0))
		bl.sends = append(bl.sends, e.send(reg, 0, size, 0, 0))
	}
	return bl
}

// done reports whether all operations have completed.
func (bl backlog) done() bool {
	for _, op := range slices.Concat(bl.recvs, bl.sends) {
		if !op.done {
			return false
		}
	}
	return true
}

// wantError checks that all requests failed with cause. Sends may also have succeeded.
func (bl backlog) wantError(f *fixture, cause error) {
	f.Helper()
	for _, op := range bl.recvs {
		f.wantError(op.got.Err, cause)
	}
	for _, op := range bl.sends {
		if op.got.Err != nil {
			f.wantError(op.got.Err, cause)
		}
	}
}

func checkCloseUnblocks(f *fixture) {
	for _, wholeTransport := range []bool{false, true} {
		for _, peerLoaded := range []bool{false, true} {
			checkClose(f, wholeTransport, peerLoaded)
		}
	}
	checkCloseBothReceive(f)
}

// checkClose closes a connection or its transport while one end has a backlog.
func checkClose(f *fixture, wholeTransport, peerLoaded bool) {
	a, b := f.pair()
	loaded, cause := a, transport.ErrClosed
	if peerLoaded {
		loaded, cause = b, transport.ErrPeerClosed
	}
	bl := postBacklog(loaded)
	end := a.conn.Close
	if wholeTransport {
		a.closed, end = true, a.tr.Close
	}
	if err := end(); err != nil {
		f.Errorf("close: %v", err)
	}
	f.mustPollUntil(testTimeout, bl.done)
	bl.wantError(f, cause)
	f.pollBriefly()
	a.wantPostError(a.trySend, transport.ErrClosed)
	a.wantPostError(a.tryRecv, transport.ErrClosed)
	b.wantPostError(b.tryRecv, transport.ErrPeerClosed)
	b.wantPostError(b.trySend, transport.ErrPeerClosed)
	if err := b.conn.Close(); err != nil {
		f.Errorf("close a connection that the peer has closed: %v", err)
	}
}

// checkCloseBothReceive closes a connection while both ends have outstanding receives and the peer
// sleeps in Wait.
func checkCloseBothReceive(f *fixture) {
	a, b := f.pair()
	local := []*operation{a.recv(nil, 0, 0), a.recv(a.region(9), 0, 9)}
	remote := []*operation{b.recv(nil, 0, 0), b.recv(b.region(9), 0, 9)}
	asleep := b.waitAsync(testTimeout, func() bool { return remote[0].done && remote[1].done })
	time.Sleep(pause)
	if err := a.conn.Close(); err != nil {
		f.Errorf("close: %v", err)
	}
	if err := a.waitFor(f.ctx, func() bool { return local[0].done && local[1].done }); err != nil {
		f.Errorf("wait for the requests of a closed connection: %v", err)
	}
	if err := <-asleep; err != nil {
		f.Fatalf("Wait did not return after the peer closed: %v%s", err, f.outstanding())
	}
	for i := range local {
		f.wantError(local[i].got.Err, transport.ErrClosed)
		f.wantError(remote[i].got.Err, transport.ErrPeerClosed)
	}
	if err := a.conn.Close(); err != nil {
		f.Errorf("close again: %v", err)
	}
}

// pollBriefly polls all ranks for a short time to detect duplicate or unexpected completions.
func (f *fixture) pollBriefly() {
	f.Helper()
	f.pollUntil(2*time.Millisecond, func() bool { return false })
}

func checkCloseDelivers(f *fixture) {
	const size = 10000
	a, b := f.pair()
	src, dst := a.filled(size, 1), b.region(2*size)
	op := b.recv(dst, 0, size)
	send, late := a.send(src, 0, size, 0, 0), a.send(src, 0, size, 0, 0)
	for i := 0; i < 1000 && !late.done; i++ {
		a.poll()
	}
	f.mustPollUntil(testTimeout, func() bool { return send.done })
	if err := a.conn.Close(); err != nil {
		f.Errorf("close: %v", err)
	}
	f.await(late, op)
	b.wantSuccess(op, size)
	dst.wantBytes("a message whose sender closed", 0, src.b)
	if late.got.Err == nil { // it completed before its receive was posted
		op = b.recv(dst, size, size)
		f.await(op)
		b.wantSuccess(op, size)
		dst.wantBytes("message received after its sender closed", size, src.b)
	}
	b.wantPostError(b.tryRecv, transport.ErrPeerClosed)
}

func checkPeerDeath(f *fixture) {
	if f.cfg.Kill == nil {
		f.Skip("Config.Kill is nil")
	}
	for _, sending := range []bool{false, true} {
		a, b := f.pair()
		a.exchange(b)
		var bl backlog
		if sending {
			bl = postBacklog(a)
		} else {
			bl.recvs = append(bl.recvs, a.recv(nil, 0, 0), a.recv(a.region(9), 0, 9))
		}
		asleep := a.waitAsync(f.cfg.PeerTimeout+testTimeout/2, bl.done)
		time.Sleep(pause)
		died := time.Now()
		b.kill()
		if err := <-asleep; err != nil && !errors.Is(err, transport.ErrPeerLost) {
			f.Fatalf("Wait did not return within %v of the peer's death: %v%s", time.Since(died), err, f.outstanding())
		}
		f.mustPollUntil(testTimeout, bl.done)
		bl.wantError(f, transport.ErrPeerLost)
		a.wantPostError(a.tryRecv, transport.ErrPeerLost)
		a.wantPostError(a.trySend, transport.ErrPeerLost)
		f.pollBriefly()
	}
}
