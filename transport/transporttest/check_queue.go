package transporttest

import (
	"bytes"
	"math"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// checkQueueFull tests rule 13 (QueueFull): a Conn accepts QueueDepth sends and as many receives, and
// further posts fail without any effect.
func checkQueueFull(f *fixture) {
	a, b := f.pair()
	depth := a.tr.Caps().QueueDepth
	if depth < 4 {
		f.Fatalf("Caps.QueueDepth is %d, want at least 4", depth)
	}
	src := a.filled(depth+1, 1) // one byte per message
	dst := b.region(depth + 1)

	// Nothing is polled, so even the requests that have matched keep their entries.
	var sends, recvs []*operation
	for i := range depth {
		sends = append(sends, a.sendTagged(src, i, 1, uint32(i), 0))
		recvs = append(recvs, b.recv(dst, i, 1))
	}
	const rejectedSeq, rejectedTag = 99, 99
	for range 3 {
		_, err := a.trySend(taggedRequest(src, depth, 1, rejectedSeq, rejectedTag))
		f.wantError(err, transport.ErrQueueFull)
		_, err = b.tryRecv(request(dst, depth, 1))
		f.wantError(err, transport.ErrQueueFull)
	}
	a.postUnmatchedRecv(1) // the receive queue is independent of the full send queue

	f.await(sends...)
	f.await(recvs...)
	for i, recv := range recvs {
		b.wantSuccess(recv, 1)
		equal(f, "Seq", recv.got.Seq, uint32(i))
	}

	// If a rejected send had been queued, this receive would get its Seq.
	const lastSeq = 7
	send := a.sendTagged(src, depth, 1, lastSeq, 0)
	recv := b.recv(dst, depth, 1)
	f.await(send, recv)
	equal(f, "Seq after the queue was full", recv.got.Seq, lastSeq)
	dst.wantBytes("all messages", 0, src.data)
}

// checkInvalidRange tests rule 14 (InvalidRange): a post with a bad range or region returns
// ErrInvalid and has no effect.
func checkInvalidRange(f *fixture) {
	const size = 100
	a, b := f.pair()
	own := a.filled(size, 1)
	foreign := b.filled(size, 2)
	closed := a.region(size)
	if err := closed.release(); err != nil {
		f.Fatal(err)
	}

	invalid := map[string]transport.Request{
		"negative length":        request(own, 0, -1),
		"negative offset":        request(own, -1, 1),
		"past the end":           request(own, 1, size),
		"offset past the end":    request(own, size+1, 0),
		"overflow":               request(own, math.MaxInt, math.MaxInt),
		"overflow into range":    request(own, math.MaxInt-1, 3),
		"bytes without a region": request(nil, 0, 1),
		"foreign region":         request(foreign, 0, 1),
		"closed region":          request(closed, 0, 1),
	}
	for what, req := range invalid {
		for _, try := range []tryFunc{a.trySend, a.tryRecv} {
			op, err := try(req)
			if err == nil {
				f.Errorf("%s: %v was accepted", what, op)
				delete(op.rank.pending, op.req.ID) // do not wait for it at the end of the test
				continue
			}
			f.wantError(err, transport.ErrInvalid)
		}
	}

	// The rejected requests have left nothing in either direction.
	a.exchange(b)
	b.exchange(a)
}

// checkRegionInUse tests rule 15 (RegionInUse): a region cannot be closed until its last request has
// completed, and stays usable after an attempt.
func checkRegionInUse(f *fixture) {
	const half = 5
	a, b := f.pair()
	src := a.filled(2*half, 1)
	dst := b.region(2 * half)
	if !bytes.Equal(dst.Memory().Bytes(), dst.data) {
		f.Errorf("Memory differs from the registered memory")
	}

	firstRecv := b.recv(dst, 0, half)
	secondRecv := b.recv(dst, half, half)
	f.wantError(dst.Close(), transport.ErrRegionInUse)

	firstSend := a.send(src, 0, half)
	f.await(firstSend, firstRecv)
	f.wantError(dst.Close(), transport.ErrRegionInUse)

	secondSend := a.send(src, half, half)
	f.await(secondSend, secondRecv)
	b.wantSuccess(secondRecv, half)
	dst.wantBytes("region after a rejected Close", 0, src.data)

	for _, reg := range []*region{src, dst} {
		if err := reg.release(); err != nil {
			f.Errorf("close region after all its requests: %v", err)
		}
	}
}

// checkPollNeverBlocks tests rule 16 (PollNeverBlocks): Poll returns immediately, and keeps the
// completions for which the caller has no room.
func checkPollNeverBlocks(f *fixture) {
	const messages = 3 // of one byte each
	a, b := f.pair()
	src := a.filled(4, 1)
	dst := b.region(4)

	var recvs, sends []*operation
	for i := range messages {
		recvs = append(recvs, b.recv(dst, i, 1))
	}
	checkIdlePolls(f, b)

	for i := range messages {
		sends = append(sends, a.sendTagged(src, i, 1, uint32(i), 0))
	}
	checkPollOneAtATime(f, a, b, messages)
	f.await(sends...)
	f.await(recvs...)
}

// checkIdlePolls checks that Poll returns quickly while none of e's requests can complete.
func checkIdlePolls(f *fixture, e *endpoint) {
	start := time.Now()
	for i := range 1000 {
		n := e.poll()
		if n != 0 {
			f.Fatalf("Poll returned %d completions, want 0", n)
		}
		if took := time.Since(start); took > testenv.TimeLimit(time.Second) {
			f.Fatalf("%d idle calls to Poll took %v", i+1, took)
		}
	}
}

// checkPollOneAtATime polls the receiver with room for zero and for one completion in turn, until it
// has returned the given number of messages in order.
func checkPollOneAtATime(f *fixture, sender, receiver *endpoint, messages int) {
	var done [1]transport.Completion
	deadline := time.Now().Add(testTimeout)
	received := 0
	for received < messages && time.Now().Before(deadline) {
		sender.poll()

		n, err := receiver.tr.Poll(done[:0])
		if n != 0 || err != nil {
			f.Fatalf("Poll with an empty slice returned %d, %v; want 0, nil", n, err)
		}

		n, err = receiver.tr.Poll(done[:])
		if err != nil {
			f.Fatal(err)
		}
		if n == 1 {
			receiver.complete(done[0])
			equal(f, "Seq when polling one completion at a time", done[0].Seq, uint32(received))
			received++
		}
	}
}
