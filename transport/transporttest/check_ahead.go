package transporttest

import (
	"math"
	"math/rand/v2"
	"slices"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// overlappingPair is like pair, but skips the check if the transport does not support Ahead.
func (f *fixture) overlappingPair() (a, b *endpoint) {
	a, b = f.pair()
	if !a.tr.Caps().Overlaps {
		f.Skip("Caps.Overlaps is false")
	}
	return a, b
}

// inTurn returns a request for all of reg.
func inTurn(reg *region, seq uint32) transport.Request {
	return taggedRequest(reg, 0, len(reg.data), seq, 0)
}

// ahead is like inTurn, but sets Ahead.
func ahead(reg *region, seq uint32) transport.Request {
	req := inTurn(reg, seq)
	req.Ahead = true
	return req
}

// checkAhead tests rule 34 (Ahead): an unmatched send or receive does not delay an earlier Seq.
func checkAhead(f *fixture) {
	a, b := f.overlappingPair()
	for _, n := range []int{1, 30 << 10, 1 << 20} {
		var src, dst [3]*region // by Seq
		for seq := range src {
			src[seq] = a.filled(n, uint64(seq))
			dst[seq] = b.region(n)
		}

		var sends, recvs [3]*operation
		sends[1] = a.mustPost(a.trySend, ahead(src[1], 1))
		recvs[2] = b.mustPost(b.tryRecv, ahead(dst[2], 2))
		for seq := range uint32(len(src)) {
			if sends[seq] == nil {
				sends[seq] = a.mustPost(a.trySend, inTurn(src[seq], seq))
			}
			if recvs[seq] == nil {
				recvs[seq] = b.mustPost(b.tryRecv, inTurn(dst[seq], seq))
			}
			f.await(sends[seq], recvs[seq])

			a.wantSuccess(sends[seq], n)
			b.wantSuccess(recvs[seq], n)
			equal(f, "Seq", recvs[seq].got.Seq, seq)
			dst[seq].wantBytes("a message", 0, src[seq].data)
		}
	}
}

// checkAheadMismatch tests rule 35 (AheadMismatch): the receiver sees a wrong Seq or length.
func checkAheadMismatch(f *fixture) {
	a, b := f.overlappingPair()
	src, dst := a.filled(8, 1), b.region(8)
	transfer := func(send, recv transport.Request) {
		received := b.mustPost(b.tryRecv, recv)
		f.await(a.mustPost(a.trySend, send), received)
		b.wantSuccess(received, send.Len)
		equal(f, "Seq", received.got.Seq, send.Seq)
	}
	transfer(inTurn(src, 2), ahead(dst, 1))
	transfer(ahead(src, 3), inTurn(dst, 4))

	a.mustPost(a.trySend, ahead(src, 6))
	transfer(inTurn(src, 5), inTurn(dst, 5))
	clear(dst.data)
	short := b.mustPost(b.tryRecv, taggedRequest(dst, 0, 4, 6, 0))
	f.await(short)
	f.wantError(short.got.Err, transport.ErrTruncated)
	dst.wantBytes("memory past the receive", 4, make([]byte, 4))
}

// The messages of Overlap belong to calls, each of which has a Seq of its own.
const (
	overlapCalls    = 16
	messagesPerCall = 4
	firstOverlapSeq = math.MaxUint32 - overlapCalls/2 // wraps around
)

// An overlapper posts the sends or the receives of a stream, for several calls at once.
type overlapper struct {
	*stream
	try    tryFunc
	reg    *region
	depth  int // Caps.QueueDepth
	window int // number of calls that may run
	oldest int // first unfinished call
	ops    [overlapCalls][]*operation
}

// postRandom posts the next request of a random running call, if there is one.
func (o *overlapper) postRandom(rnd *rand.Rand) {
	for o.oldest < overlapCalls && len(o.ops[o.oldest]) == messagesPerCall && allDone(o.ops[o.oldest]...)() {
		o.oldest++
	}

	// The running calls fit in the queue together.
	call := o.oldest + rnd.IntN(min(o.window, o.depth/messagesPerCall))
	if call >= overlapCalls || len(o.ops[call]) == messagesPerCall {
		return
	}

	i := call*messagesPerCall + len(o.ops[call])
	req := taggedRequest(o.reg, o.offsets[i], o.sizes[i], firstOverlapSeq+uint32(call), uint32(i))
	req.Ahead = call != o.oldest
	o.ops[call] = append(o.ops[call], o.from.mustPost(o.try, req))
}

// checkCompletions checks the outcome and the order of all requests.
func (o *overlapper) checkCompletions(f *fixture) {
	ops := slices.Concat(o.ops[:]...)
	for i, op := range ops {
		o.from.wantSuccess(op, o.sizes[i])
		equal(f, "Seq", op.got.Seq, op.req.Seq)
		equal(f, "Tag", op.got.Tag, uint32(i))
		if i%messagesPerCall > 0 && op.order < ops[i-1].order {
			f.Errorf("%v completed before %v, which has the same Seq", op, ops[i-1])
		}
	}
}

// checkOverlap tests rule 36 (Overlap) with random interleavings, also against a peer that runs one call
// at a time.
func checkOverlap(f *fixture) {
	const maxBurst = 16 // posts between two polls
	rnd := testenv.Rand(f)
	a, b := f.overlappingPair()
	depth := a.tr.Caps().QueueDepth
	s := newStream(a, b, overlapCalls*messagesPerCall, rnd, 1)

	for _, windows := range [][2]int{{8, 8}, {8, 1}, {1, 8}, {overlapCalls, 3}} {
		clear(s.dst.data)
		sender := &overlapper{stream: s, try: a.trySend, reg: s.src, depth: depth, window: windows[0]}
		receiver := &overlapper{stream: s, try: b.tryRecv, reg: s.dst, depth: depth, window: windows[1]}
		f.mustPollUntil(testTimeout, func() bool {
			for _, o := range []*overlapper{sender, receiver} {
				for range rnd.IntN(maxBurst) {
					o.postRandom(rnd)
				}
			}
			return sender.oldest == overlapCalls && receiver.oldest == overlapCalls
		})

		sender.checkCompletions(f)
		receiver.checkCompletions(f)
		s.dst.wantBytes("overlapping calls", 0, s.src.data)
	}
}
