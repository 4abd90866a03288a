package transporttest

import (
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// Limits on the sizes of the messages of a stream, half of which are small.
const (
	maxStreamMessage = 300 << 10
	maxSmallMessage  = 300
)

// stream is one direction of ManyInFlight. Message i has the same range in src and dst, the Seq i
// and the Tag ^i.
type stream struct {
	from, to       *endpoint
	src, dst       *region
	offsets, sizes []int        // by message
	sends, recvs   []*operation // posted so far
}

// newStream returns a stream of n messages with random sizes, filled with the pattern of seed.
func newStream(from, to *endpoint, n int, rnd *rand.Rand, seed uint64) *stream {
	s := &stream{from: from, to: to}
	total := 0
	for range n {
		size := rnd.IntN(maxStreamMessage)
		if rnd.IntN(2) == 0 {
			size = rnd.IntN(maxSmallMessage) // small messages are the most likely to be reordered
		}
		s.sizes = append(s.sizes, size)
		s.offsets = append(s.offsets, total)
		total += size
	}

	s.src = from.filled(total, seed)
	s.dst = to.region(total)
	return s
}

// postSend posts the next send, if any, unless the queue is full.
func (s *stream) postSend(f *fixture) {
	s.sends = s.postNext(f, s.sends, s.from.trySend, s.src)
}

// postRecv posts the next receive, if any, unless the queue is full.
func (s *stream) postRecv(f *fixture) {
	s.recvs = s.postNext(f, s.recvs, s.to.tryRecv, s.dst)
}

// postNext tries to post the request that follows posted, and returns the updated list.
func (s *stream) postNext(f *fixture, posted []*operation, try tryFunc, reg *region) []*operation {
	i := len(posted)
	if i == len(s.sizes) {
		return posted
	}

	op, err := try(taggedRequest(reg, s.offsets[i], s.sizes[i], uint32(i), ^uint32(i)))
	if err != nil {
		f.wantError(err, transport.ErrQueueFull)
		return posted
	}
	return append(posted, op)
}

// done reports whether all requests have been posted and have completed.
func (s *stream) done() bool {
	allPosted := len(s.sends) == len(s.sizes) && len(s.recvs) == len(s.sizes)
	return allPosted && s.from.idle() && s.to.idle()
}

func (s *stream) check(f *fixture) {
	for i, size := range s.sizes {
		s.from.wantSuccess(s.sends[i], size)
		s.to.wantSuccess(s.recvs[i], size)
		equal(f, "Seq", s.recvs[i].got.Seq, uint32(i))
		equal(f, "Tag", s.recvs[i].got.Tag, ^uint32(i))
	}
	s.dst.wantBytes("a stream", 0, s.src.data)
}

// checkManyInFlight tests rule 11 (ManyInFlight): many requests of any size may be outstanding in
// both directions at once.
func checkManyInFlight(f *fixture) {
	const (
		messages = 150 // per direction
		maxBurst = 40  // posts between two polls
	)
	rnd := testenv.Rand(f)
	a, b := f.pair()
	forward := newStream(a, b, messages, rnd, 1)
	backward := newStream(b, a, messages, rnd, 2)
	streams := []*stream{forward, backward}

	// The condition runs before every round of polling, so it also posts the requests.
	postBurstAndCheckDone := func() bool {
		for range rnd.IntN(maxBurst) {
			s := streams[rnd.IntN(len(streams))]
			if rnd.IntN(2) == 0 {
				s.postSend(f)
			} else {
				s.postRecv(f)
			}
		}
		finished := forward.done() && backward.done()
		return finished || f.Failed()
	}
	f.mustPollUntil(testTimeout, postBurstAndCheckDone)
	if f.Failed() {
		return // some requests may not have been posted
	}

	forward.check(f)
	backward.check(f)
}

// checkBufferOwnership tests rule 12 (BufferOwnership): the transport does not access a buffer after
// its request has completed.
func checkBufferOwnership(f *fixture) {
	const (
		firstMessage = iota + 1 // seeds of the patterns
		background
		secondMessage
		reusedBuffer
	)
	a, b := f.pair()
	for _, n := range []int{1, 4096, 256 << 10} {
		src := a.filled(n, firstMessage)
		dst := b.filled(2*n, background)

		// Overwrite the source as soon as the send completes, if possible before the receiver polls.
		recv := b.recv(dst, 0, n)
		send := a.send(src, 0, n)
		a.pollAlone(send)
		f.await(send)
		fill(src.data, secondMessage)
		f.await(recv)
		dst.wantBytes("a message whose source was overwritten after its send", 0, pattern(n, firstMessage))

		// Reuse the first receive's buffer while a second message arrives next to it.
		fill(dst.data[:n], reusedBuffer)
		recv = b.recv(dst, n, n)
		send = a.send(src, 0, n)
		f.await(recv, send)
		dst.wantBytes("a later message", n, pattern(n, secondMessage))
		dst.wantBytes("memory of a completed receive", 0, pattern(n, reusedBuffer))
		src.wantBytes("memory of a completed send", 0, pattern(n, secondMessage))
	}
}

// checkSteadyStateAllocs tests rule 31 (SteadyStateAllocs): posting and polling do not allocate. It
// calls the transport directly, because the fixture's helpers allocate.
func checkSteadyStateAllocs(f *fixture) {
	if f.cfg.Encrypted {
		f.Skip("crypto/tls allocates")
	}
	if testenv.Race {
		f.Skip("the race detector allocates")
	}

	const (
		size     = 4096
		messages = 50
	)
	a, b := f.pair()
	send := request(a.filled(size, 1), 0, size)
	recv := request(b.region(size), 0, size)
	scratch := make([]transport.Completion, 4)
	sendMessages := func() {
		for range messages {
			if err := b.conn.PostRecv(recv); err != nil {
				f.Fatal(err)
			}
			if err := a.conn.PostSend(send); err != nil {
				f.Fatal(err)
			}
			pollSendAndRecv(f, a.tr, b.tr, scratch)
		}
	}

	sendMessages() // reach the steady state
	allocs := testing.AllocsPerRun(5, sendMessages)
	if allocs > 0 {
		f.Errorf("%d messages made %v allocations", messages, allocs)
	}
}

// pollSendAndRecv polls both transports until two requests have succeeded. It does not allocate.
func pollSendAndRecv(f *fixture, sender, receiver transport.Transport, scratch []transport.Completion) {
	for remaining := 2; remaining > 0; {
		sent, sendErr := sender.Poll(scratch)
		received, recvErr := receiver.Poll(scratch[sent:])
		completed := scratch[:sent+received]

		for _, c := range completed {
			if c.Err != nil {
				f.Fatal(c.Err)
			}
		}
		if sendErr != nil || recvErr != nil {
			f.Fatal(sendErr, recvErr)
		}

		if len(completed) == 0 {
			runtime.Gosched()
		}
		remaining -= len(completed)
	}
}
