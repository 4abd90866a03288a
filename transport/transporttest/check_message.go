package transporttest

import (
	"bytes"
	"testing"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// Limits on the message size in MaxMessage. The smaller applies with -short and to pinned and
// device memory.
const (
	maxTestMessage  = 64 << 20
	maxShortMessage = 1 << 20
)

func checkOrder(r *fixture) {
	a, b := r.pair()
	const size = 100
	n := min(16, a.tr.Caps().QueueDepth)
	for _, dir := range [][2]*endpoint{{a, b}, {b, a}} {
		from, to := dir[0], dir[1]
		src, dst := from.filled(n*size, 1), to.region(n*size)
		var all []*operation
		for i := range n {
			all = append(all, to.recv(dst, i*size, size))
			all = append(all, from.send(src, i*size, size-i, uint32(i), 0))
		}
		r.await(all...)
		for i := range n {
			to.wantSuccess(all[2*i], size-i)
			from.wantSuccess(all[2*i+1], size-i)
			equal(r, "Seq", all[2*i].got.Seq, uint32(i))
			dst.wantBytes("message contents", i*size, src.b[i*size:i*size+size-i])
		}
	}
}

func checkTagEcho(r *fixture) {
	a, b := r.pair()
	src, dst := a.filled(8, 1), b.region(8)
	for _, v := range [][2]uint32{{0, 0}, {1, 2}, {1<<32 - 1, 1 << 31}} {
		s := a.send(src, 0, 8, v[0], v[1])
		q := request(dst, 0, 8, 12345, 54321) // a receive's Seq and Tag are ignored
		t := b.must(b.tryRecv(q))
		r.await(s, t)
		for _, done := range []*operation{s, t} {
			equal(r, done.op+"'s Seq", done.got.Seq, v[0])
			equal(r, done.op+"'s Tag", done.got.Tag, v[1])
		}
	}
}

func checkZeroLength(r *fixture) {
	a, b := r.pair()
	src, dst := a.filled(8, 1), b.region(24)
	all := []*operation{
		b.recv(nil, 0, 0), a.send(nil, 0, 0, 1, 10),
		b.recv(dst, 0, 8), a.send(src, 0, 8, 2, 20),
		b.recv(dst, 8, 8), a.send(nil, 0, 0, 3, 30),
		b.recv(dst, 16, 0), a.send(src, 8, 0, 4, 40),
	}
	r.await(all...)
	for i, n := range []int{0, 8, 0, 0} {
		recv, send := all[2*i], all[2*i+1]
		b.wantSuccess(recv, n)
		a.wantSuccess(send, n)
		equal(r, "Seq", recv.got.Seq, uint32(i+1))
		equal(r, "Tag", recv.got.Tag, uint32(10*(i+1)))
	}
	dst.wantBytes("the message between empty ones", 0, src.b)
	dst.wantBytes("memory of an empty receive", 16, make([]byte, 8))
}

func checkMaxMessage(r *fixture) {
	a, b := r.pair()
	limit := a.tr.Caps().MaxMessage
	n := min(limit, maxTestMessage)
	if testing.Short() || r.kind != mem.Host {
		n = min(n, maxShortMessage)
	}
	extra := 0
	if n == limit {
		extra = 1 // allows a request that exceeds the limit but not the region
	}
	src, dst := a.filled(n+extra, 1), b.region(n+extra)
	if extra > 0 {
		_, err := a.trySend(request(src, 0, n+1, 0, 0))
		r.wantError(err, transport.ErrInvalid)
		_, err = b.tryRecv(request(dst, 0, n+1, 0, 0))
		r.wantError(err, transport.ErrInvalid)
	}
	s, t := a.send(src, 0, n, 0, 0), b.recv(dst, 0, n)
	r.await(s, t)
	a.wantSuccess(s, n)
	b.wantSuccess(t, n)
	dst.wantBytes("a message of the largest size", 0, src.b[:n])
}

func checkSubRange(r *fixture) {
	a, b := r.pair()
	const size = 9000
	src := a.filled(size, 1)
	for i, v := range []struct{ from, to, n int }{
		{0, 0, 1}, {1, 2, 1}, {7, 4097, 4096}, {size - 1, 0, 1}, {3, size - 5, 5}, {0, 0, size},
	} {
		dst := b.filled(size, uint64(i+2))
		want := bytes.Clone(dst.b)
		copy(want[v.to:], src.b[v.from:v.from+v.n])
		s, t := a.send(src, v.from, v.n, 0, 0), b.recv(dst, v.to, v.n)
		r.await(s, t)
		a.wantSuccess(s, v.n)
		b.wantSuccess(t, v.n)
		dst.wantBytes("a region around a message", 0, want)
	}
	src.wantBytes("the sender's region", 0, pattern(size, 1))
}

func checkShorterSend(r *fixture) {
	a, b := r.pair()
	const size, capacity = 8192, 5000
	for _, n := range []int{0, 1, 4095, capacity - 1} {
		src, dst := a.filled(n+1, 1), b.filled(size, 2)
		s, t := a.send(src, 0, n, 0, 0), b.recv(dst, 0, capacity)
		r.await(s, t)
		a.wantSuccess(s, n)
		b.wantSuccess(t, n)
		dst.wantBytes("a message shorter than its receive", 0, src.b[:n])
		dst.wantBytes("memory past the receive", capacity, pattern(size, 2)[capacity:])
	}
	a.exchange(b)
}

// connErrors are the errors allowed for a request whose connection was broken by another request.
var connErrors = []error{
	transport.ErrTruncated, transport.ErrPeerLost, transport.ErrPeerClosed, transport.ErrClosed,
}

func checkTruncated(r *fixture) {
	for _, n := range []int{51, 100 << 10} {
		a, b := r.pair()
		src, dst := a.filled(n, 1), b.filled(n+100, 2)
		first, behind := b.recv(dst, 50, 50), b.recv(dst, 0, 10)
		reverse, long := a.recv(a.region(10), 0, 10), a.send(src, 0, n, 0, 0)
		r.await(first, behind, reverse, long)
		r.wantError(first.got.Err, transport.ErrTruncated)
		r.wantError(behind.got.Err, connErrors...)
		r.wantError(reverse.got.Err, connErrors...)
		if long.got.Err != nil { // the send may complete before the truncation is detected
			r.wantError(long.got.Err, connErrors...)
		}
		dst.wantBytes("memory before the receive", 0, pattern(50, 2))
		dst.wantBytes("memory past the receive", 100, pattern(n+100, 2)[100:])
		a.wantPostError(a.trySend, connErrors...)
		b.wantPostError(b.tryRecv, connErrors...)
	}
}

func checkSendFirst(r *fixture) {
	a, b := r.pair()
	for _, n := range []int{1, 4096, 1 << 20} {
		src, dst := a.filled(n, 1), b.region(n)
		s := a.send(src, 0, n, 5, 6)
		for range 100 {
			a.poll()
			b.poll()
		}
		t := b.recv(dst, 0, n)
		r.await(s, t)
		a.wantSuccess(s, n)
		b.wantSuccess(t, n)
		dst.wantBytes("a message sent before its receive was posted", 0, src.b)
	}
}

func checkRecvFirst(r *fixture) {
	a, b := r.pair()
	for _, n := range []int{1, 4096, 1 << 20} {
		src, dst := a.filled(n, 1), b.region(n)
		t := b.recv(dst, 0, n)
		for range 100 {
			a.poll()
			b.poll()
		}
		if t.done {
			r.Fatalf("%v completed before its send was posted: %+v", t, t.got)
		}
		dst.wantBytes("receive buffer before the send", 0, make([]byte, n))
		s := a.send(src, 0, n, 5, 6)
		r.await(s, t)
		a.wantSuccess(s, n)
		b.wantSuccess(t, n)
		dst.wantBytes("a message sent after its receive was posted", 0, src.b)
	}
}

func checkDuplex(r *fixture) {
	const size = 8 << 20 // larger than a socket buffer
	a, b := r.pair()
	src, dst := a.filled(size, 1), b.region(size)
	stuck := a.send(src, 0, size, 0, 0)
	for range 10 {
		b.exchange(a)
	}
	t := b.recv(dst, 0, size)
	r.await(stuck, t)
	b.wantSuccess(t, size)
	dst.wantBytes("a message that waited for its receive", 0, src.b)
}
