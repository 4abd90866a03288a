package transporttest

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// connEnds holds both ends of one of the connections in checkIndependent.
type connEnds struct {
	dialed, accepted *endpoint
}

// connectWithIndex connects two ranks and checks the Peer of both ends.
func connectWithIndex(f *fixture, from, to *rank, index int) connEnds {
	dialed, accepted := f.connect(from, to, index)
	equal(f, "the dialer's Peer", dialed.conn.Peer(), transport.Peer{Rank: to.number, Index: index})
	equal(f, "the acceptor's Peer", accepted.conn.Peer(), transport.Peer{Rank: from.number, Index: index})
	return connEnds{dialed: dialed, accepted: accepted}
}

// checkIndependent tests rule 24 (Independent): connections between the same two ranks are independent.
func checkIndependent(f *fixture) {
	const size = 4
	ranks := f.open(2)
	conns := []connEnds{
		connectWithIndex(f, ranks[0], ranks[1], 0),
		connectWithIndex(f, ranks[0], ranks[1], 1),
		connectWithIndex(f, ranks[0], ranks[1], 7),
		connectWithIndex(f, ranks[1], ranks[0], 0), // differs from the first only in who dialed
	}
	last := len(conns) - 1

	// Post a receive on every connection, then send in reverse order on all connections but the last.
	var recvs, sends []*operation
	var dsts []*region
	for _, ends := range conns {
		dst := ends.accepted.region(size)
		dsts = append(dsts, dst)
		recvs = append(recvs, ends.accepted.recv(dst, 0, size))
	}
	for i := last - 1; i >= 0; i-- {
		src := conns[i].dialed.filled(size, uint64(i))
		sends = append(sends, conns[i].dialed.sendTagged(src, 0, size, uint32(i), 0))
	}

	f.await(sends...)
	f.await(recvs[:last]...)
	for i := range last {
		conns[i].accepted.wantSuccess(recvs[i], size)
		equal(f, "Seq", recvs[i].got.Seq, uint32(i))
		dsts[i].wantBytes("a connection's message", 0, pattern(size, uint64(i)))
	}

	// Closing one connection neither completes the remaining receive nor breaks the other connections.
	if err := conns[1].dialed.conn.Close(); err != nil {
		f.Errorf("close a connection: %v", err)
	}
	f.pollBriefly()
	if recvs[last].done {
		f.Errorf("receive completed without a send: %+v", recvs[last].got)
	}

	send := conns[last].dialed.sendTagged(nil, 0, 0, 9, 0)
	f.await(send, recvs[last])
	conns[last].accepted.wantSuccess(recvs[last], 0)
	conns[0].dialed.exchange(conns[0].accepted)
	conns[2].accepted.exchange(conns[2].dialed)
}

// checkAcceptCancel tests rule 25 (AcceptCancel): a canceled context or Close ends Accept, and
// affects no connection.
func checkAcceptCancel(f *fixture) {
	ranks := f.open(2)
	listener := ranks[1].listen()

	ctx, cancel := context.WithCancel(f.ctx)
	accepting := acceptAsync(ctx, listener)
	time.Sleep(pause)
	cancel()
	f.wantReturn(accepting, "Accept after its context was canceled", context.Canceled)
	f.wantReturn(acceptAsync(ctx, listener), "Accept on a canceled context", context.Canceled)

	// The listener still works.
	a, b := f.connect(ranks[0], ranks[1], 0)
	a.exchange(b)

	accepting = acceptAsync(f.ctx, listener)
	time.Sleep(pause)
	if err := listener.Close(); err != nil {
		f.Errorf("close listener: %v", err)
	}
	f.wantReturn(accepting, "Accept of a closed listener", transport.ErrClosed)
	ranks[1].listener = nil // closed already

	// The connection outlives the listener.
	b.exchange(a)
}

// acceptAsync calls Accept in a new goroutine and sends its error. It closes any connection.
func acceptAsync(ctx context.Context, listener transport.Listener) <-chan error {
	result := make(chan error, 1)
	go func() {
		conn, err := listener.Accept(ctx)
		if err == nil {
			conn.Close()
		}
		result <- err
	}()
	return result
}

// dialTimeout ends a Dial that cannot succeed.
const dialTimeout = 150 * time.Millisecond

// wantDialError checks that dialing addr fails in time, and returns the error.
func (r *rank) wantDialError(what, addr string, peer transport.Peer) error {
	r.Helper()
	return r.wantDialErrorWithin(dialTimeout, what, addr, peer)
}

// wantDialErrorWithin is like wantDialError with limit as the timeout of the Dial.
func (r *rank) wantDialErrorWithin(limit time.Duration, what, addr string, peer transport.Peer) error {
	r.Helper()
	slack := testenv.TimeLimit(testTimeout / 4)
	ctx, cancel := context.WithTimeout(r.ctx, limit)
	defer cancel()

	start := time.Now()
	conn, err := r.tr.Dial(ctx, addr, peer)
	if took := time.Since(start); took > limit+slack {
		r.Errorf("%s: Dial took %v with a timeout of %v", what, took, limit)
	}
	if err == nil {
		conn.Close()
		r.Errorf("%s: Dial succeeded", what)
		return nil
	}

	var opErr *transport.OpError
	if !errors.As(err, &opErr) || opErr.Peer != peer.Rank {
		r.Errorf("%s: got error %v (%T), want an *OpError with peer %d", what, err, err, peer.Rank)
	}
	return err
}

// checkGroups tests rule 26 (Groups): two jobs of a process share an address, and Dial waits for the
// listener of its own job.
func checkGroups(f *fixture) {
	firstJob := f.open(2)
	secondJob := f.open(3)
	addr := firstJob[1].listen().Addr()
	secondJob[0].wantDialError("job is not listening", addr, transport.Peer{Rank: 1})

	// This Dial starts before the second job listens.
	dialDone := make(chan transport.Conn, 1)
	go func() {
		conn, err := secondJob[0].tr.Dial(f.ctx, addr, transport.Peer{Rank: 1})
		if err != nil {
			f.Errorf("Dial before Listen: %v", err)
		}
		dialDone <- conn
	}()
	time.Sleep(pause)
	listener := secondJob[1].listen()
	equal(f, "the address for another job", listener.Addr(), addr)

	ctx, cancel := context.WithTimeout(f.ctx, testTimeout)
	defer cancel()
	acceptedConn, err := listener.Accept(ctx)
	dialedConn := <-dialDone
	if err != nil || dialedConn == nil {
		f.Errorf("Accept: %v", err)
	} else {
		dialed := &endpoint{rank: secondJob[0], conn: dialedConn}
		accepted := &endpoint{rank: secondJob[1], conn: acceptedConn}
		dialed.exchange(accepted)
	}

	// The first job is unaffected.
	a, b := f.connect(firstJob[0], firstJob[1], 0)
	a.exchange(b)
}

// checkDialRefused tests rule 27 (DialRefused): Dial fails with the address in its error, at its
// deadline if nobody accepts and immediately if the listener is closed.
func checkDialRefused(f *fixture) {
	ranks := f.open(2)
	listener := ranks[1].listen()
	addr := listener.Addr()
	notAcceptedErr := ranks[0].wantDialError("no Accept", addr, transport.Peer{Rank: 1})

	if err := listener.Close(); err != nil {
		f.Fatal(err)
	}
	ranks[1].listener = nil // closed already
	closedErr := ranks[0].wantDialErrorWithin(testenv.TimeLimit(dialTimeout), "closed listener", addr, transport.Peer{Rank: 1})
	if errors.Is(closedErr, context.DeadlineExceeded) {
		f.Errorf("Dial to a closed listener timed out instead of failing immediately: %v", closedErr)
	}

	for _, err := range []error{notAcceptedErr, closedErr} {
		if err != nil && !strings.Contains(err.Error(), addr) {
			f.Errorf("error %q does not name %s", err, addr)
		}
	}
}

// checkUnauthorized tests rule 28 (Unauthorized): a Dial from another job or to the wrong rank fails,
// and Accept never returns the connection.
func checkUnauthorized(f *fixture) {
	ranks := f.open(3)
	otherJob := f.open(3)
	listener := ranks[1].listen()

	ctx, cancel := context.WithCancel(f.ctx)
	defer cancel()
	accepting := make(chan error, 1)
	go func() {
		conn, err := listener.Accept(ctx)
		if err == nil {
			f.Errorf("accepted %+v", conn.Peer())
			conn.Close()
		}
		accepting <- err
	}()

	otherJob[0].wantDialError("a rank of another job", listener.Addr(), transport.Peer{Rank: 1})
	otherJob[1].wantDialError("the same rank of another job", listener.Addr(), transport.Peer{Rank: 1})
	ranks[0].wantDialError("the wrong rank", listener.Addr(), transport.Peer{Rank: 2})
	cancel()
	f.wantReturn(accepting, "Accept with only unauthorized dialers", context.Canceled)

	// The listener still accepts its own job.
	a, b := f.connect(ranks[0], ranks[1], 0)
	a.exchange(b)
}

// checkNoLeak tests rule 30 (NoLeak): Close releases everything. It only abandons requests and
// connections in various states; the fixture checks for leaks after every subtest.
func checkNoLeak(f *fixture) {
	openAbandonedJob(f, 0)

	closedEarly := openAbandonedJob(f, 1)
	closedEarly[1].close()

	crashed := openAbandonedJob(f, 2)
	if f.cfg.Kill != nil {
		crashed[1].kill()
	}
}

// openAbandonedJob opens three ranks and leaves behind an unmatched receive of rank 1, an unmatched
// send to it with the given index, and a Dial to rank 0 that was never accepted.
func openAbandonedJob(f *fixture, index int) []*rank {
	const sendSize = 1 << 20
	ranks := f.open(3)
	a, b := f.connect(ranks[0], ranks[1], 0)
	sender, _ := f.connect(ranks[2], ranks[1], index)
	a.exchange(b)

	b.postUnmatchedRecv(10)
	sender.send(sender.filled(sendSize, 1), 0, sendSize)
	addr := ranks[0].listen().Addr()
	ranks[2].wantDialError("no Accept", addr, transport.Peer{Rank: 0})
	return ranks
}
