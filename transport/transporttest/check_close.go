package transporttest

import (
	"errors"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// backlog is a set of requests on one endpoint that the peer never matches.
type backlog struct {
	recvs, sends []*operation
}

// postBacklog posts empty receives and large sends.
func postBacklog(e *endpoint) backlog {
	const size = 128 << 10
	src := e.filled(size, 1)

	var posted backlog
	for range 3 {
		posted.recvs = append(posted.recvs, e.recv(nil, 0, 0))
		posted.sends = append(posted.sends, e.send(src, 0, size))
	}
	return posted
}

// postRecvBacklog posts one receive without a region and one with a region.
func postRecvBacklog(e *endpoint) backlog {
	withoutRegion := e.recv(nil, 0, 0)
	withRegion := e.postUnmatchedRecv(9)
	return backlog{recvs: []*operation{withoutRegion, withRegion}}
}

// done reports whether all operations have completed.
func (b backlog) done() bool {
	for _, op := range slices.Concat(b.recvs, b.sends) {
		if !op.done {
			return false
		}
	}
	return true
}

// wantError checks that all requests failed with cause. Sends may also have succeeded.
func (b backlog) wantError(f *fixture, cause error) {
	f.Helper()
	for _, op := range b.recvs {
		f.wantError(op.got.Err, cause)
	}
	for _, op := range b.sends {
		if op.got.Err != nil {
			f.wantError(op.got.Err, cause)
		}
	}
}

// checkCloseUnblocks tests rule 21 (CloseUnblocks): Close completes every outstanding request once,
// with ErrClosed locally and ErrPeerClosed at the peer, and later posts fail.
func checkCloseUnblocks(f *fixture) {
	for _, wholeTransport := range []bool{false, true} {
		for _, backlogAtPeer := range []bool{false, true} {
			checkClose(f, wholeTransport, backlogAtPeer)
		}
	}
	checkCloseBothReceive(f)
}

// checkClose closes a connection or its transport while one end has a backlog.
func checkClose(f *fixture, wholeTransport, backlogAtPeer bool) {
	closer, peer := f.pair()
	loaded := closer
	wantErr := transport.ErrClosed
	if backlogAtPeer {
		loaded = peer
		wantErr = transport.ErrPeerClosed
	}
	posted := postBacklog(loaded)

	var err error
	if wholeTransport {
		closer.closed = true // lets poll accept ErrClosed
		err = closer.tr.Close()
	} else {
		err = closer.conn.Close()
	}
	if err != nil {
		f.Errorf("close: %v", err)
	}

	f.mustPollUntil(testTimeout, posted.done)
	posted.wantError(f, wantErr)
	f.pollBriefly() // fails the test if a request completes again

	closer.wantPostError(closer.trySend, transport.ErrClosed)
	closer.wantPostError(closer.tryRecv, transport.ErrClosed)
	peer.wantPostError(peer.tryRecv, transport.ErrPeerClosed)
	peer.wantPostError(peer.trySend, transport.ErrPeerClosed)
	if err := peer.conn.Close(); err != nil {
		f.Errorf("close a connection that the peer has closed: %v", err)
	}
}

// checkCloseBothReceive closes a connection while both ends have outstanding receives and the peer
// sleeps in Wait.
func checkCloseBothReceive(f *fixture) {
	closer, peer := f.pair()
	local := postRecvBacklog(closer)
	remote := postRecvBacklog(peer)
	peerWait := peer.waitAsync(testTimeout, remote.done)
	time.Sleep(pause)

	if err := closer.conn.Close(); err != nil {
		f.Errorf("close: %v", err)
	}
	if err := closer.waitFor(f.ctx, local.done); err != nil {
		f.Errorf("wait for the requests of a closed connection: %v", err)
	}
	if err := <-peerWait; err != nil {
		f.Fatalf("Wait did not return after the peer closed: %v%s", err, f.outstanding())
	}

	local.wantError(f, transport.ErrClosed)
	remote.wantError(f, transport.ErrPeerClosed)
	if err := closer.conn.Close(); err != nil {
		f.Errorf("close again: %v", err)
	}
}

// checkCloseDelivers tests rule 22 (CloseDelivers): a send that succeeded is delivered even if the
// sender closes immediately.
func checkCloseDelivers(f *fixture) {
	const size = 10000
	a, b := f.pair()
	src := a.filled(size, 1)
	dst := b.region(2 * size)

	// Only the first send has a receive. The second may or may not complete without one.
	recv := b.recv(dst, 0, size)
	matched := a.send(src, 0, size)
	unmatched := a.send(src, 0, size)
	a.pollAlone(unmatched)
	f.await(matched)
	if err := a.conn.Close(); err != nil {
		f.Errorf("close: %v", err)
	}

	f.await(unmatched, recv)
	b.wantSuccess(recv, size)
	dst.wantBytes("a message whose sender closed", 0, src.data)

	if unmatched.got.Err == nil { // it succeeded, so it must be delivered too
		lateRecv := b.recv(dst, size, size)
		f.await(lateRecv)
		b.wantSuccess(lateRecv, size)
		dst.wantBytes("message received after its sender closed", size, src.data)
	}
	b.wantPostError(b.tryRecv, transport.ErrPeerClosed)
}

// checkFlush tests rule 33 (Flush): flushed sends survive the sender's death, and a peer that has
// received everything may close first.
func checkFlush(f *fixture) {
	sender, receiver := f.pair()
	if _, ok := sender.tr.(transport.Flusher); !ok {
		f.Skip("the transport is not a Flusher")
	}

	sender.exchange(receiver)
	receiver.close()
	if err := transport.Flush(f.ctx, sender.tr); err != nil {
		f.Errorf("Flush after the peer has received everything and closed: %v", err)
	}

	if f.cfg.Kill != nil {
		checkFlushThenKill(f)
	}
}

// checkFlushThenKill kills a sender as soon as Flush returns. The receiver posts its receive only after
// Flush has begun, unless the send cannot complete without it.
func checkFlushThenKill(f *fixture) {
	sender, receiver := f.pair()
	size := min(1<<20, sender.tr.Caps().MaxMessage) // more than the receive buffer of a new socket
	src := sender.filled(size, 1)
	dst := receiver.region(size)

	// A socket that is closed with unread input drops the data that it has yet to send.
	unread := receiver.send(nil, 0, 0)
	receiver.pollAlone(unread)

	send := sender.send(src, 0, size)
	sender.pollAlone(send)
	var recv *operation
	if !send.done {
		recv = receiver.recv(dst, 0, size)
		f.await(send)
	}
	sender.wantSuccess(send, size)

	// The goroutine owns the sender from here on.
	sender.closed = true
	sender.killed = true
	flushed := make(chan error, 1)
	go func() {
		flushErr := transport.Flush(f.ctx, sender.tr)
		flushed <- errors.Join(flushErr, f.cfg.Kill(sender.tr))
	}()

	time.Sleep(pause)
	if recv == nil {
		recv = receiver.recv(dst, 0, size)
	}
	f.await(recv)
	f.wantReturn(flushed, "Flush", nil)
	receiver.wantSuccess(recv, size)
	dst.wantBytes("a flushed message", 0, src.data)
}

// checkPeerDeath tests rule 23 (PeerDeath): if the peer dies, a sleeping Wait returns and every
// request fails with ErrPeerLost.
func checkPeerDeath(f *fixture) {
	if f.cfg.Kill == nil {
		f.Skip("Config.Kill is nil")
	}
	checkKill(f, postRecvBacklog)
	checkKill(f, postBacklog)
}

// checkKill kills a rank while its peer sleeps in Wait with the requests of post outstanding.
func checkKill(f *fixture, post func(*endpoint) backlog) {
	survivor, victim := f.pair()
	survivor.exchange(victim)
	posted := post(survivor)
	survivorWait := survivor.waitAsync(f.cfg.PeerTimeout+testTimeout/2, posted.done)
	time.Sleep(pause)

	died := time.Now()
	victim.kill()
	err := <-survivorWait
	// Wait may report the death itself. The completions are then left for the polling below.
	if err != nil && !errors.Is(err, transport.ErrPeerLost) {
		f.Fatalf("Wait did not return within %v of the peer's death: %v%s", time.Since(died), err, f.outstanding())
	}

	f.mustPollUntil(testTimeout, posted.done)
	posted.wantError(f, transport.ErrPeerLost)
	survivor.wantPostError(survivor.tryRecv, transport.ErrPeerLost)
	survivor.wantPostError(survivor.trySend, transport.ErrPeerLost)
	f.pollBriefly()
}
