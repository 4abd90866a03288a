package transporttest

import (
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// stream is one direction of ManyInFlight.
type stream struct {
	from, to   *endpoint
	sizes      []int
	src, dst   *region
	sent, rcvd []*operation
	offs       []int
}

const maxStreamMessage = 300 << 10

func newStream(from, to *endpoint, n int, rnd *rand.Rand, seed uint64) *stream {
	s := &stream{from: from, to: to}
	total := 0
	for range n {
		size := rnd.IntN(maxStreamMessage)
		if rnd.IntN(2) == 0 {
			size = rnd.IntN(300) // small messages are the most likely to be reordered
		}
		s.sizes, s.offs = append(s.sizes, size), append(s.offs, total)
		total += size
	}
	s.src, s.dst = from.filled(total, seed), to.region(total)
	return s
}

// post posts the next send or receive, if any, unless the queue is full.
func (s *stream) post(f *fixture, send bool) {
	e, posted, reg := s.to, &s.rcvd, s.dst
	try := e.tryRecv
	if send {
		e, posted, reg = s.from, &s.sent, s.src
		try = e.trySend
	}
	i := len(*posted)
	if i == len(s.sizes) {
		return
	}
	op, err := try(request(reg, s.offs[i], s.sizes[i], uint32(i), ^uint32(i)))
	if err != nil {
		f.wantError(err, transport.ErrQueueFull)
		return
	}
	*posted = append(*posted, op)
}

func (s *stream) done() bool {
	return s.from.idle() && s.to.idle() && len(s.sent) == len(s.sizes) && len(s.rcvd) == len(s.sizes)
}

func (s *stream) check(f *fixture) {
	for i, n := range s.sizes {
		s.from.wantSuccess(s.sent[i], n)
		s.to.wantSuccess(s.rcvd[i], n)
		equal(f, "Seq", s.rcvd[i].got.Seq, uint32(i))
		equal(f, "Tag", s.rcvd[i].got.Tag, ^uint32(i))
	}
	s.dst.wantBytes("a stream", 0, s.src.b)
}

func checkManyInFlight(f *fixture) {
	const n = 150
	rnd := testenv.Rand(f)
	a, b := f.pair()
	both := []*stream{newStream(a, b, n, rnd, 1), newStream(b, a, n, rnd, 2)}
	f.mustPollUntil(testTimeout, func() bool {
		for range rnd.IntN(40) {
			both[rnd.IntN(2)].post(f, rnd.IntN(2) == 0)
		}
		return f.Failed() || both[0].done() && both[1].done()
	})
	if !f.Failed() {
		both[0].check(f)
		both[1].check(f)
	}
}

func checkBufferOwnership(f *fixture) {
	a, b := f.pair()
	for _, n := range []int{1, 4096, 256 << 10} {
		src, dst := a.filled(n, 1), b.filled(2*n, 2)
		op, send := b.recv(dst, 0, n), a.send(src, 0, n, 0, 0)
		for i := 0; i < 1000 && !send.done; i++ {
			a.poll() // try to complete the send without polling the receiver
		}
		f.mustPollUntil(testTimeout, func() bool { return send.done })
		fill(src.b, 3)
		f.await(op)
		dst.wantBytes("a message whose source was overwritten after its send", 0, pattern(n, 1))

		fill(dst.b[:n], 4)
		op, send = b.recv(dst, n, n), a.send(src, 0, n, 0, 0)
		f.await(op, send)
		dst.wantBytes("a later message", n, pattern(n, 3))
		dst.wantBytes("memory of a completed receive", 0, pattern(n, 4))
		src.wantBytes("memory of a completed send", 0, pattern(n, 3))
	}
}

func checkSteadyStateAllocs(f *fixture) {
	if f.cfg.Encrypted {
		f.Skip("crypto/tls allocates")
	}
	if testenv.Race {
		f.Skip("the race detector allocates")
	}
	a, b := f.pair()
	const n = 4096
	src, dst := a.filled(n, 1), b.region(n)
	send, recv := request(src, 0, n, 0, 0), request(dst, 0, n, 0, 0)
	var done [4]transport.Completion
	exchange := func() {
		if err := b.conn.PostRecv(recv); err != nil {
			f.Fatal(err)
		}
		if err := a.conn.PostSend(send); err != nil {
			f.Fatal(err)
		}
		for left := 2; left > 0; {
			i, errA := a.tr.Poll(done[:])
			j, errB := b.tr.Poll(done[i:])
			for _, c := range done[:i+j] {
				if c.Err != nil {
					f.Fatal(c.Err)
				}
			}
			if errA != nil || errB != nil {
				f.Fatal(errA, errB)
			}
			if i+j == 0 {
				runtime.Gosched()
			}
			left -= i + j
		}
	}
	many := func() {
		for range 50 {
			exchange()
		}
	}
	many()
	if got := testing.AllocsPerRun(5, many); got > 0 {
		f.Errorf("50 messages made %v allocations", got)
	}
}
