package transporttest

import (
	"bytes"
	"math"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

func checkQueueFull(f *fixture) {
	a, b := f.pair()
	depth := a.tr.Caps().QueueDepth
	if depth < 4 {
		f.Fatalf("Caps.QueueDepth is %d, want at least 4", depth)
	}
	src, dst := a.filled(depth+1, 1), b.region(depth+1)
	var sent, rcvd []*operation
	for i := range depth { // without polling
		sent = append(sent, a.send(src, i, 1, uint32(i), 0))
		rcvd = append(rcvd, b.recv(dst, i, 1))
	}
	for range 3 {
		_, err := a.trySend(request(src, depth, 1, 99, 99))
		f.wantError(err, transport.ErrQueueFull)
		_, err = b.tryRecv(request(dst, depth, 1, 0, 0))
		f.wantError(err, transport.ErrQueueFull)
	}
	a.recv(a.region(1), 0, 1) // the receive queue is independent of the full send queue
	f.await(sent...)
	f.await(rcvd...)
	for i, op := range rcvd {
		b.wantSuccess(op, 1)
		equal(f, "Seq", op.got.Seq, uint32(i))
	}
	send, op := a.send(src, depth, 1, 7, 0), b.recv(dst, depth, 1)
	f.await(send, op)
	equal(f, "Seq after the queue was full", op.got.Seq, 7)
	dst.wantBytes("all messages", 0, src.b)
}

func checkInvalidRange(f *fixture) {
	a, b := f.pair()
	const size = 100
	mine, others := a.filled(size, 1), b.filled(size, 2)
	gone := a.region(size)
	if err := gone.release(); err != nil {
		f.Fatal(err)
	}
	for what, req := range map[string]transport.Request{
		"negative length":        request(mine, 0, -1, 0, 0),
		"negative offset":        request(mine, -1, 1, 0, 0),
		"past the end":           request(mine, 1, size, 0, 0),
		"offset past the end":    request(mine, size+1, 0, 0, 0),
		"overflow":               request(mine, math.MaxInt, math.MaxInt, 0, 0),
		"overflow into range":    request(mine, math.MaxInt-1, 3, 0, 0),
		"bytes without a region": request(nil, 0, 1, 0, 0),
		"foreign region":         request(others, 0, 1, 0, 0),
		"closed region":          request(gone, 0, 1, 0, 0),
	} {
		for _, try := range []func(transport.Request) (*operation, error){a.trySend, a.tryRecv} {
			if op, err := try(req); err == nil {
				f.Errorf("%s: %v was accepted", what, op)
				delete(op.rank.pending, op.req.ID)
			} else {
				f.wantError(err, transport.ErrInvalid)
			}
		}
	}
	a.exchange(b)
	b.exchange(a)
}

func checkRegionInUse(f *fixture) {
	a, b := f.pair()
	src, dst := a.filled(10, 1), b.region(10)
	if !bytes.Equal(dst.Memory().Bytes(), dst.b) {
		f.Errorf("Memory differs from the registered memory")
	}
	first, second := b.recv(dst, 0, 5), b.recv(dst, 5, 5)
	f.wantError(dst.Close(), transport.ErrRegionInUse)
	send := a.send(src, 0, 5, 0, 0)
	f.await(send, first)
	f.wantError(dst.Close(), transport.ErrRegionInUse)
	send = a.send(src, 5, 5, 0, 0)
	f.await(send, second)
	b.wantSuccess(second, 5)
	dst.wantBytes("region after a rejected Close", 0, src.b)
	for _, reg := range []*region{src, dst} {
		if err := reg.release(); err != nil {
			f.Errorf("close region after all its requests: %v", err)
		}
	}
}

func checkPollNeverBlocks(f *fixture) {
	a, b := f.pair()
	src, dst := a.filled(4, 1), b.region(4)
	recvs := []*operation{b.recv(dst, 0, 1), b.recv(dst, 1, 1), b.recv(dst, 2, 1)}
	start := time.Now()
	for i := range 1000 {
		if n := b.poll(); n != 0 {
			f.Fatalf("Poll returned %d completions, want 0", n)
		}
		if took := time.Since(start); took > time.Second {
			f.Fatalf("%d idle calls to Poll took %v", i+1, took)
		}
	}
	sends := []*operation{a.send(src, 0, 1, 0, 0), a.send(src, 1, 1, 1, 0), a.send(src, 2, 1, 2, 0)}

	var none, one [1]transport.Completion
	end := time.Now().Add(testTimeout)
	for i := 0; i < len(recvs) && time.Now().Before(end); {
		a.poll()
		if n, err := b.tr.Poll(none[:0]); n != 0 || err != nil {
			f.Fatalf("Poll with an empty slice returned %d, %v; want 0, nil", n, err)
		}
		n, err := b.tr.Poll(one[:])
		if err != nil {
			f.Fatal(err)
		}
		if n == 1 {
			b.complete(one[0])
			equal(f, "Seq when polling one completion at a time", one[0].Seq, uint32(i))
			i++
		}
	}
	f.await(append(sends, recvs...)...)
}
