package transporttest

import (
	"bytes"
	"math"
	"testing"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// Limits on the message size in MaxMessage. The smaller applies with -short and to pinned and
// device memory.
const (
	maxTestMessage  = 64 << 20
	maxShortMessage = 1 << 20
)

// checkOrder tests rule 1 (Order): in each direction, receives match sends in posting order.
func checkOrder(f *fixture) {
	a, b := f.pair()
	messages := min(16, a.tr.Caps().QueueDepth)
	checkOrderOneWay(f, a, b, messages)
	checkOrderOneWay(f, b, a, messages)
}

// checkOrderOneWay sends messages that differ in their length, contents and Seq.
func checkOrderOneWay(f *fixture, from, to *endpoint, messages int) {
	const stride = 100 // message i has stride-i bytes at offset i*stride
	src := from.filled(messages*stride, 1)
	dst := to.region(messages * stride)

	var recvs, sends []*operation
	for i := range messages {
		recvs = append(recvs, to.recv(dst, i*stride, stride))
		sends = append(sends, from.sendTagged(src, i*stride, stride-i, uint32(i), 0))
	}
	f.await(recvs...)
	f.await(sends...)

	for i := range messages {
		off := i * stride
		size := stride - i
		to.wantSuccess(recvs[i], size)
		from.wantSuccess(sends[i], size)
		equal(f, "Seq", recvs[i].got.Seq, uint32(i))
		dst.wantBytes("message contents", off, src.data[off:off+size])
	}
}

// checkTagEcho tests rule 2 (TagEcho): both completions have the Seq and Tag of the send.
// rank.complete checks the ID and the Peer.
func checkTagEcho(f *fixture) {
	const size = 8
	a, b := f.pair()
	src := a.filled(size, 1)
	dst := b.region(size)

	tests := []struct{ seq, tag uint32 }{
		{seq: 0, tag: 0},
		{seq: 1, tag: 2},
		{seq: math.MaxUint32, tag: 1 << 31}, // all 32 bits must arrive
	}
	for _, tt := range tests {
		send := a.sendTagged(src, 0, size, tt.seq, tt.tag)
		recv := b.mustPost(b.tryRecv, taggedRequest(dst, 0, size, 12345, 54321)) // its Seq and Tag are ignored
		f.await(send, recv)

		for _, op := range []*operation{send, recv} {
			equal(f, op.kind+"'s Seq", op.got.Seq, tt.seq)
			equal(f, op.kind+"'s Tag", op.got.Tag, tt.tag)
		}
	}
}

// checkZeroLength tests rule 3 (ZeroLength): a message may be empty, with or without a region, and
// is ordered like any other.
func checkZeroLength(f *fixture) {
	a, b := f.pair()
	src := a.filled(8, 1)
	dst := b.region(24)
	messages := []struct{ recv, send transport.Request }{
		{recv: request(nil, 0, 0), send: taggedRequest(nil, 0, 0, 1, 10)},  // no regions
		{recv: request(dst, 0, 8), send: taggedRequest(src, 0, 8, 2, 20)},  // not empty
		{recv: request(dst, 8, 8), send: taggedRequest(nil, 0, 0, 3, 30)},  // only the send is empty
		{recv: request(dst, 16, 0), send: taggedRequest(src, 8, 0, 4, 40)}, // at the very end of src
	}

	var recvs, sends []*operation
	for _, m := range messages {
		recvs = append(recvs, b.mustPost(b.tryRecv, m.recv))
		sends = append(sends, a.mustPost(a.trySend, m.send))
	}
	f.await(recvs...)
	f.await(sends...)

	for i, m := range messages {
		b.wantSuccess(recvs[i], m.send.Len)
		a.wantSuccess(sends[i], m.send.Len)
		equal(f, "Seq", recvs[i].got.Seq, m.send.Seq)
		equal(f, "Tag", recvs[i].got.Tag, m.send.Tag)
	}
	dst.wantBytes("the message between empty ones", 0, src.data)
	dst.wantBytes("memory of an empty receive", 16, make([]byte, 8))
}

// checkMaxMessage tests rule 4 (MaxMessage): the largest message is delivered, and a longer request is
// invalid. If the limit is too large to allocate, it only sends the largest message that it can.
func checkMaxMessage(f *fixture) {
	a, b := f.pair()
	limit := a.tr.Caps().MaxMessage
	n := min(limit, maxTestMessage)
	if testing.Short() || f.kind != mem.Host {
		n = min(n, maxShortMessage)
	}

	reachesLimit := n == limit
	regionSize := n
	if reachesLimit {
		regionSize++ // allows a request that exceeds the limit but not the region
	}
	src := a.filled(regionSize, 1)
	dst := b.region(regionSize)

	if reachesLimit {
		_, err := a.trySend(request(src, 0, limit+1))
		f.wantError(err, transport.ErrInvalid)
		_, err = b.tryRecv(request(dst, 0, limit+1))
		f.wantError(err, transport.ErrInvalid)
	}

	send := a.send(src, 0, n)
	recv := b.recv(dst, 0, n)
	f.await(send, recv)
	a.wantSuccess(send, n)
	b.wantSuccess(recv, n)
	dst.wantBytes("a message of the largest size", 0, src.data[:n])
}

// checkSubRange tests rule 5 (SubRange): a request accesses only its own range of a region.
func checkSubRange(f *fixture) {
	const size = 9000
	a, b := f.pair()
	src := a.filled(size, 1)

	tests := []struct{ srcOff, dstOff, n int }{
		{srcOff: 0, dstOff: 0, n: 1},
		{srcOff: 1, dstOff: 2, n: 1},
		{srcOff: 7, dstOff: 4097, n: 4096},
		{srcOff: size - 1, dstOff: 0, n: 1},
		{srcOff: 3, dstOff: size - 5, n: 5},
		{srcOff: 0, dstOff: 0, n: size},
	}
	for i, tt := range tests {
		dst := b.filled(size, uint64(i+2)) // differs from src, so that a stray write shows
		want := bytes.Clone(dst.data)
		copy(want[tt.dstOff:], src.data[tt.srcOff:tt.srcOff+tt.n])

		send := a.send(src, tt.srcOff, tt.n)
		recv := b.recv(dst, tt.dstOff, tt.n)
		f.await(send, recv)

		a.wantSuccess(send, tt.n)
		b.wantSuccess(recv, tt.n)
		dst.wantBytes("a region around a message", 0, want)
	}
	src.wantBytes("the sender's region", 0, pattern(size, 1))
}

// checkShorterSend tests rule 6 (ShorterSend): a receive may be longer than its send, whose length
// it reports.
func checkShorterSend(f *fixture) {
	const (
		regionSize = 8192
		recvLen    = 5000
	)
	a, b := f.pair()
	for _, n := range []int{0, 1, 4095, recvLen - 1} {
		src := a.filled(n+1, 1)
		dst := b.filled(regionSize, 2)

		send := a.send(src, 0, n)
		recv := b.recv(dst, 0, recvLen)
		f.await(send, recv)

		a.wantSuccess(send, n)
		b.wantSuccess(recv, n)
		dst.wantBytes("a message shorter than its receive", 0, src.data[:n])
		dst.wantBytes("memory past the receive", recvLen, pattern(regionSize, 2)[recvLen:])
	}
	a.exchange(b)
}

// connErrors are the errors allowed for a request whose connection was broken by another request.
var connErrors = []error{
	transport.ErrTruncated, transport.ErrPeerLost, transport.ErrPeerClosed, transport.ErrClosed,
}

// checkTruncated tests rule 7 (Truncated): a send that is longer than its receive writes nothing
// outside the receive, and breaks the connection in both directions.
func checkTruncated(f *fixture) {
	const (
		recvOff = 50
		recvLen = 50
		recvEnd = recvOff + recvLen
	)
	for _, sendLen := range []int{recvLen + 1, 100 << 10} {
		a, b := f.pair()
		src := a.filled(sendLen, 1)
		dst := b.filled(sendLen+recvEnd, 2) // has room for an overrun
		original := pattern(sendLen+recvEnd, 2)

		tooShort := b.recv(dst, recvOff, recvLen)
		behind := b.recv(dst, 0, 10)
		reverse := a.postUnmatchedRecv(10)
		send := a.send(src, 0, sendLen)
		f.await(tooShort, behind, reverse, send)

		f.wantError(tooShort.got.Err, transport.ErrTruncated)
		f.wantError(behind.got.Err, connErrors...)
		f.wantError(reverse.got.Err, connErrors...)
		if send.got.Err != nil { // the send may complete before the truncation is detected
			f.wantError(send.got.Err, connErrors...)
		}

		dst.wantBytes("memory before the receive", 0, original[:recvOff])
		dst.wantBytes("memory past the receive", recvEnd, original[recvEnd:])
		a.wantPostError(a.trySend, connErrors...)
		b.wantPostError(b.tryRecv, connErrors...)
	}
}

// pollBoth lets both ends process a request before its match is posted.
func pollBoth(a, b *endpoint) {
	for range 100 {
		a.poll()
		b.poll()
	}
}

// checkSendFirst tests rule 8 (SendFirst): a send may be posted before its receive.
func checkSendFirst(f *fixture) {
	a, b := f.pair()
	for _, n := range []int{1, 4096, 1 << 20} {
		src := a.filled(n, 1)
		dst := b.region(n)

		send := a.sendTagged(src, 0, n, 5, 6)
		pollBoth(a, b)
		recv := b.recv(dst, 0, n)
		f.await(send, recv)

		a.wantSuccess(send, n)
		b.wantSuccess(recv, n)
		dst.wantBytes("a message sent before its receive was posted", 0, src.data)
	}
}

// checkRecvFirst tests rule 9 (RecvFirst): a receive may be posted before its send.
func checkRecvFirst(f *fixture) {
	a, b := f.pair()
	for _, n := range []int{1, 4096, 1 << 20} {
		src := a.filled(n, 1)
		dst := b.region(n)

		recv := b.recv(dst, 0, n)
		pollBoth(a, b)
		if recv.done {
			f.Fatalf("%v completed before its send was posted: %+v", recv, recv.got)
		}
		dst.wantBytes("receive buffer before the send", 0, make([]byte, n))

		send := a.sendTagged(src, 0, n, 5, 6)
		f.await(send, recv)
		a.wantSuccess(send, n)
		b.wantSuccess(recv, n)
		dst.wantBytes("a message sent after its receive was posted", 0, src.data)
	}
}

// checkDuplex tests rule 10 (Duplex): an unmatched send does not block the opposite direction.
func checkDuplex(f *fixture) {
	const size = 8 << 20 // larger than a socket buffer
	a, b := f.pair()
	src := a.filled(size, 1)
	dst := b.region(size)

	stuck := a.send(src, 0, size)
	for range 10 {
		b.exchange(a)
	}

	recv := b.recv(dst, 0, size)
	f.await(stuck, recv)
	b.wantSuccess(recv, size)
	dst.wantBytes("a message that waited for its receive", 0, src.data)
}

// laneOf returns the lane of conn, or nil.
func laneOf(conn transport.Conn) extension.MessageLane {
	if c, ok := conn.(extension.LaneConn); ok {
		return c.Lane()
	}
	return nil
}

// checkImmediate tests rule 32 (Immediate): the optional extension.MessageLane keeps the
// order of messages when they are mixed with requests, and a failed attempt has no effect.
func checkImmediate(f *fixture) {
	a, b := f.pair()
	sender := laneOf(a.conn)
	if sender == nil {
		return
	}
	defer sender.Release()
	receiver := laneOf(b.conn)
	defer receiver.Release()

	const (
		messages   = 500 // enough to wrap around the slots
		size       = 4000
		headerSize = extension.LaneHeaderSize
	)
	src := a.filled(size, 1)
	dst := b.region(size)
	next := func(seq uint32) string {
		header, payload := receiver.Next(1, 0, seq)
		if header == nil {
			return ""
		}
		return string(header[:]) + string(payload)
	}

	for seq := range uint32(messages) {
		// Every message starts at another offset, has an irregular length and fits into src.
		off := int(seq)
		length := headerSize + off*off%(size-messages-headerSize)
		message := src.data[off : off+length]

		// Every third message is posted, as is any that the lane declines.
		sent := false
		switch seq % 3 {
		case 1:
			sent = sender.TrySend((*[headerSize]byte)(message), message[headerSize:], seq)
		case 2:
			sent = sender.SendBody(message, 1, seq)
		}
		if !sent {
			f.await(a.sendTagged(src, off, length, seq, 0))
		}

		equal(f, "message with another Seq", next(seq+1), "")
		equal(f, "RecvBody with another Seq", receiver.RecvBody(dst.data[:length], 1, seq+1), false)
		equal(f, "RecvBody with another length", receiver.RecvBody(dst.data[:length+1], 1, seq), false)
		equal(f, "message from Next", next(seq), string(message))

		// Every fifth message goes to a posted receive, and another to RecvBody.
		if seq%5 == 1 {
			equal(f, "RecvBody", receiver.RecvBody(dst.data[:length], 1, seq), true)
			dst.wantBytes("contents from RecvBody", 0, message)
			continue
		}
		if seq%5 != 0 {
			receiver.Take()
			continue
		}

		recv := b.recv(dst, 0, size)
		f.await(recv)
		equal(f, "Seq", recv.got.Seq, seq)
		dst.wantBytes("message contents", 0, message)
	}
}
