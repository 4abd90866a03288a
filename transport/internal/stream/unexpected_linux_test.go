package stream

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// A scriptedConn is a connection whose input the test writes.
type scriptedConn struct {
	*conn
	test   *testing.T
	peerFD int
}

func newScriptedConn(t *testing.T) scriptedConn {
	tr, c, peerFD := socketPair(t)
	t.Cleanup(func() {
		tr.Close()
		unix.Close(peerFD)
	})
	require.NoError(t, tr.waiter.open())
	return scriptedConn{conn: c, test: t, peerFD: peerFD}
}

// recv posts a receive whose ID is seq. It is ahead unless seq is 1, as in a dataFrame.
func (c scriptedConn) recv(seq uint32, buf []byte) []byte {
	region, err := c.t.Register(mem.Bytes(buf))
	require.NoError(c.test, err)
	require.NoError(c.test, c.PostRecv(transport.Request{Region: region, Len: len(buf), Seq: seq, Ahead: seq > 1, ID: uint64(seq)}))
	return buf
}

// poll writes input, and returns the completions of one Poll.
func (c scriptedConn) poll(input ...[]byte) []transport.Completion {
	if b := slices.Concat(input...); len(b) > 0 {
		n, err := unix.Write(c.peerFD, b)
		require.NoError(c.test, err)
		require.Len(c.test, b, n)
	}
	done := make([]transport.Completion, queueDepth)
	n, err := c.t.Poll(done)
	require.NoError(c.test, err)
	return done[:n]
}

// aheadFrame is like dataFrame, for a send with Ahead.
func aheadFrame(seq uint32, n int) []byte {
	b := dataFrame(n)
	copy(b, aheadHeader(seq, n))
	return b
}

func aheadHeader(seq uint32, n int) []byte {
	b := make([]byte, wire.FrameSize)
	wire.Frame{Kind: wire.Data, Ahead: true, Job: fuzzJob, Seq: seq, Len: n}.Put(b)
	return b
}

// TestRecvPostedWhileArriving posts a receive at every position of the stream, for each way to read.
func TestRecvPostedWhileArriving(t *testing.T) {
	stream := slices.Concat(aheadFrame(2, 9), dataFrame(5))
	for _, size := range []int{9, maxSpeculativeRead, maxSpeculativeRead + 1} {
		c := newScriptedConn(t)
		for arrived := range len(stream) + 1 {
			first := c.recv(1, make([]byte, size))
			done := c.poll(stream[:arrived])
			second := c.recv(2, make([]byte, size))
			done = slices.Concat(done, c.poll(stream[arrived:]), c.poll())

			require.Len(t, done, 2)
			require.Equal(t, dataFrame(5)[wire.FrameSize:], first[:5])
			require.Equal(t, dataFrame(9)[wire.FrameSize:], second[:9])
			require.Zero(t, c.t.unexpectedBytes)
		}
	}
}

func TestUnmatchedFrameLetsOwnerSleep(t *testing.T) {
	c := newScriptedConn(t)
	c.recv(2, nil)
	require.Empty(t, c.poll(dataFrame(0)))
	require.Empty(t, c.poll(aheadFrame(2, 0)))
	require.True(t, c.t.buildPollSet())
	require.Empty(t, c.t.waiter.sockets(), "a readable socket would end the sleep")

	c.recv(1, nil)
	require.False(t, c.t.buildPollSet(), "the header has already been read")
	require.Len(t, c.poll(), 2)
}

func TestLargeFrameWaitsOnePoll(t *testing.T) {
	c := newScriptedConn(t)
	c.recv(1, nil)
	c.recv(1, nil)
	require.Len(t, c.poll(dataFrame(0), aheadFrame(2, maxBufferedRecv+1), dataFrame(0)), 1)
	require.Zero(t, c.t.unexpectedBytes)
	require.False(t, c.t.buildPollSet())
	require.Len(t, c.poll(), 1)
}

func TestUnexpectedMessageSurvivesBye(t *testing.T) {
	c := newScriptedConn(t)
	bye := make([]byte, wire.FrameSize)
	wire.Frame{Kind: wire.Bye, Job: fuzzJob}.Put(bye)
	c.recv(3, nil)
	require.ErrorIs(t, c.poll(aheadFrame(2, 3), bye)[0].Err, transport.ErrPeerClosed)
	require.ErrorIs(t, c.PostRecv(transport.Request{Seq: 1}), transport.ErrPeerClosed)

	buf := c.recv(2, make([]byte, 3))
	require.NoError(t, c.poll()[0].Err)
	require.Equal(t, []byte{1, 2, 3}, buf)
	require.ErrorIs(t, c.PostRecv(transport.Request{Seq: 2}), transport.ErrPeerClosed)
}

// TestUnreadMessageSurvivesFailedSend writes to a peer that has closed, before the receive of its last message.
func TestUnreadMessageSurvivesFailedSend(t *testing.T) {
	c := newScriptedConn(t)
	bye := make([]byte, wire.FrameSize)
	wire.Frame{Kind: wire.Bye, Job: fuzzJob}.Put(bye)
	require.Empty(t, c.poll(dataFrame(3), bye))
	require.NoError(t, unix.Shutdown(c.peerFD, unix.SHUT_RDWR))

	require.NoError(t, c.PostSend(transport.Request{Seq: 2, Ahead: true}))
	require.ErrorIs(t, c.poll()[0].Err, transport.ErrPeerClosed)

	buf := c.recv(1, make([]byte, 3))
	require.NoError(t, c.poll()[0].Err)
	require.Equal(t, []byte{1, 2, 3}, buf)
}

func TestUnexpectedMessageFaults(t *testing.T) {
	readOnly, err := unix.Mmap(-1, 0, 8, unix.PROT_READ, unix.MAP_ANON|unix.MAP_PRIVATE)
	require.NoError(t, err)
	defer unix.Munmap(readOnly)

	for _, arrived := range []int{4, 8} {
		c := newScriptedConn(t)
		c.recv(1, nil)
		require.Empty(t, c.poll(aheadFrame(2, 8)[:wire.FrameSize+arrived]))
		c.recv(2, readOnly)
		require.ErrorIs(t, c.poll()[1].Err, transport.ErrFault)
	}
}

func TestUnexpectedBytesAreLimited(t *testing.T) {
	c := newScriptedConn(t)
	c.recv(3, nil)
	require.Empty(t, c.poll(aheadHeader(2, maxUnexpected+1)), "a later Seq can wait")
	c.recv(1, nil)
	require.ErrorIs(t, c.poll()[0].Err, transport.ErrProtocol)
}

func TestUnexpectedMessagesDoNotAllocate(t *testing.T) {
	if testenv.Race {
		t.Skip("the race detector makes sync.Pool drop items")
	}
	c := newScriptedConn(t)
	stream := slices.Concat(aheadFrame(2, 0), dataFrame(0))
	var done [1]transport.Completion
	require.Zero(t, testing.AllocsPerRun(20, func() {
		unix.Write(c.peerFD, stream)
		for seq := uint32(1); seq <= 2; seq++ {
			c.PostRecv(transport.Request{Seq: seq})
			if n, _ := c.t.Poll(done[:]); n != 1 || done[0].Seq != seq {
				t.Fatalf("receive %d: got %v", seq, done[0])
			}
		}
	}))
}

func TestFullQueueSharesOneWrite(t *testing.T) {
	for _, size := range []int{0, 64, 300} { // the last exceeds maxCoalescedBytes
		c := newScriptedConn(t)
		frame := dataFrame(size)
		region, err := c.t.Register(mem.Bytes(frame))
		require.NoError(t, err)
		for range queueDepth {
			require.NoError(t, c.PostSend(transport.Request{Region: region, Off: wire.FrameSize, Len: size, Seq: 1}))
		}
		c.dispatchSends()
		_, err = c.first.write()
		require.NoError(t, err)

		got := make([]byte, queueDepth*len(frame))
		_, err = unix.Read(c.peerFD, got)
		require.NoError(t, err)
		require.Equal(t, slices.Repeat(frame, queueDepth), got)
	}
}

// FuzzUnexpected interleaves arbitrary input with receives for arbitrary Seq. Each must complete exactly
// once, and no message may be left behind.
func FuzzUnexpected(f *testing.F) {
	f.Add(slices.Concat(aheadFrame(3, 9), aheadFrame(2, 0), dataFrame(5)), []byte{1, 2, 3}, uint8(50))
	f.Add(slices.Concat(aheadFrame(2, 99), dataFrame(5)), []byte{3, 1, 2}, uint8(20))

	f.Fuzz(func(t *testing.T, stream, seqs []byte, piece uint8) {
		c := newScriptedConn(t)
		c.countUnexpected(maxUnexpected - 1<<16) // keeps the allocations small
		outstanding := 0
		for _, seq := range seqs[:min(len(seqs), 32)] {
			c.recv(uint32(seq), make([]byte, 16))
			outstanding++
			if c.err == nil {
				n := min(len(stream), int(piece))
				outstanding -= len(c.poll(stream[:n]))
				stream = stream[n:]
			}
			if c.err != nil {
				break
			}
		}
		require.NoError(t, c.Close())
		require.Len(t, c.poll(), outstanding)
		require.Zero(t, c.t.unexpectedBytes)
	})
}
