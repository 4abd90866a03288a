package stream

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// A dividedConn is a scriptedConn with several sockets.
type dividedConn struct {
	scriptedConn
	peerFDs []int // by slot
}

func newDividedConn(t *testing.T, sockets int) dividedConn {
	c := dividedConn{scriptedConn: newScriptedConn(t)}
	c.peerFDs = []int{c.peerFD}
	for slot := 1; slot < sockets; slot++ {
		fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)
		require.NoError(t, err)
		t.Cleanup(func() { unix.Close(fds[1]) })
		c.attach(&socket{t: c.t, slot: slot, fd: fds[0]})
		c.peerFDs = append(c.peerFDs, fds[1])
	}
	return c
}

// deliver writes input to a socket, and returns the completions of the polls until the owner may sleep.
func (c dividedConn) deliver(slot int, input ...[]byte) []transport.Completion {
	_, _ = unix.Write(c.peerFDs[slot], slices.Concat(input...)) // fails once the connection has

	done := c.poll()
	for polls := 0; !c.t.buildPollSet() || c.hasReadySocket(); polls++ {
		require.Less(c.test, polls, 10_000, "the owner never gets to sleep")
		done = append(done, c.poll()...)
	}
	return done
}

func (c dividedConn) hasReadySocket() bool {
	ready, _ := unix.Poll(c.t.waiter.sockets(), 0)
	return ready != 0
}

// end ends the input of a socket, as a peer that closes or dies does.
func (c dividedConn) end(slot int) []transport.Completion {
	unix.Shutdown(c.peerFDs[slot], unix.SHUT_WR)
	return c.deliver(slot)
}

func encode(f wire.Frame, payload ...byte) []byte {
	b := make([]byte, wire.FrameSize)
	f.Job = fuzzJob
	f.Put(b)
	return append(b, payload...)
}

func divided(n int) []byte { return encode(wire.Frame{Kind: wire.Divided, Seq: 1, Len: n}) }

func piece(message uint32, offset int, payload string) []byte {
	return encode(wire.Frame{Kind: wire.Piece, Message: message, Offset: offset, Len: len(payload)}, []byte(payload)...)
}

var bye = encode(wire.Frame{Kind: wire.Bye})

// TestReassembly sends messages in random pieces, and lets the sockets advance and the receives be posted in any order.
func TestReassembly(t *testing.T) {
	random := testenv.Rand(t)
	for range 200 {
		t.Run("", func(t *testing.T) { testReassembly(t, random) })
	}
}

func testReassembly(t *testing.T, random *rand.Rand) {
	const messages = 6
	c := newDividedConn(t, 1+random.IntN(4))
	c.arrivals.oldest = -uint32(random.IntN(messages)) // the numbers wrap around

	// With Ahead, the messages are sent in any order, and may arrive before their receives.
	order := []int{0, 1, 2, 3, 4, 5}
	ahead := random.IntN(2) == 0
	if ahead {
		random.Shuffle(messages, func(i, j int) { order[i], order[j] = order[j], order[i] })
	}

	payloads := make([][]byte, messages)
	streams := make([][]byte, len(c.peerFDs))
	for i, m := range order {
		payloads[m] = make([]byte, random.IntN(300))
		for j := range payloads[m] {
			payloads[m][j] = byte(random.Uint32())
		}
		header := wire.Frame{Seq: uint32(2 + m), Ahead: ahead}
		appendMessage(streams, header, c.arrivals.oldest+uint32(i), payloads[m], random)
	}

	var bufs [][]byte
	var done []transport.Completion
	for len(bufs) < messages || len(slices.Concat(streams...)) > 0 {
		if len(bufs) < messages && random.IntN(8) == 0 {
			size := []int{300, maxSpeculativeRead, maxSpeculativeRead + 1}[random.IntN(3)]
			bufs = append(bufs, c.recv(uint32(2+len(bufs)), make([]byte, size)))
		}
		slot := random.IntN(len(streams))
		n := min(len(streams[slot]), random.IntN(100))
		done = append(done, c.deliver(slot, streams[slot][:n])...)
		streams[slot] = streams[slot][n:]
	}

	require.Len(t, done, messages)
	for i, d := range done {
		require.NoError(t, d.Err)
		m := int(d.ID) - 2
		require.Equal(t, payloads[m], bufs[m][:d.N])
		require.True(t, ahead || m == i, "completion %d is that of message %d", i, m)
	}
	require.Zero(t, c.t.unexpectedBytes)
}

// appendMessage adds the frames of a message to the streams of the sockets.
func appendMessage(streams [][]byte, header wire.Frame, number uint32, payload []byte, random *rand.Rand) {
	header.Len = len(payload)
	if random.IntN(3) == 0 {
		header.Kind = wire.Data
		streams[0] = append(streams[0], encode(header, payload...)...)
		return
	}

	header.Kind = wire.Divided
	streams[0] = append(streams[0], encode(header)...)
	for offset := 0; offset < len(payload); {
		n := 1 + random.IntN(len(payload)-offset)
		slot := random.IntN(len(streams))
		streams[slot] = append(streams[slot], piece(number, offset, string(payload[offset:][:n]))...)
		offset += n
	}
}

// TestEndOfOneSocketLosesNothing checks that a peer's close does not overtake its data on the other sockets.
func TestEndOfOneSocketLosesNothing(t *testing.T) {
	c := newDividedConn(t, 3)
	buf := c.recv(1, make([]byte, 6))
	c.recv(1, nil)

	require.Empty(t, c.deliver(0, divided(6), piece(0, 0, "ab"), bye))
	require.Empty(t, c.deliver(1, piece(0, 2, "cd")))
	require.Empty(t, c.end(1)) // it was too full for the Bye
	done := c.deliver(2, piece(0, 4, "ef"))

	require.Len(t, done, 2)
	require.NoError(t, done[0].Err)
	require.Equal(t, "abcdef", string(buf))
	require.ErrorIs(t, done[1].Err, transport.ErrPeerClosed)
}

func TestEndOfAllSocketsFailsIncompleteMessage(t *testing.T) {
	c := newDividedConn(t, 2)
	c.recv(1, make([]byte, 6))
	require.Empty(t, c.deliver(0, divided(6), piece(0, 0, "ab")))
	require.Empty(t, c.end(0))

	// The dialer may be using a socket that this side has yet to attach.
	c.growth.unconfirmed = 1
	require.Empty(t, c.end(1))
	c.growth.unconfirmed = 0

	done := c.deliver(0)
	require.Len(t, done, 1)
	require.ErrorIs(t, done[0].Err, transport.ErrPeerLost)
}

func TestBrokenSocketFailsIncompleteMessage(t *testing.T) {
	c := newDividedConn(t, 2)
	c.recv(1, make([]byte, 60))
	require.Empty(t, c.deliver(0, divided(60)))
	require.Empty(t, c.end(1))

	for offset := range 10 { // the other socket may still complete the message
		c.checkBrokenSocket()
		c.checkBrokenSocket()
		require.Empty(t, c.deliver(0, piece(0, offset, "x")))
	}
	for range 3 {
		c.checkBrokenSocket()
	}
	require.ErrorIs(t, c.poll()[0].Err, transport.ErrPeerLost)
}

func TestInvalidPieces(t *testing.T) {
	for name, streams := range map[string][2][]byte{
		"beyond the end":            {divided(4), piece(0, 3, "ab")},
		"too many bytes":            {slices.Concat(divided(4), piece(0, 0, "abc")), piece(0, 2, "cd")},
		"of a delivered message":    {divided(4), piece(1<<32-1, 0, "a")},
		"of an undivided message":   {dataFrame(4)[:wire.FrameSize], piece(0, 0, "a")},
		"before its message":        {piece(0, 0, "a"), nil},
		"message on another socket": {divided(4), dataFrame(1)},
		"missing":                   {slices.Concat(divided(4), divided(4)), piece(1, 0, "a")},
	} {
		t.Run(name, func(t *testing.T) {
			c := newDividedConn(t, 2)
			c.recv(1, make([]byte, 8))

			done := slices.Concat(c.deliver(0, streams[0]), c.deliver(1, streams[1]))
			require.Len(t, done, 1)
			require.ErrorIs(t, done[0].Err, transport.ErrProtocol)
		})
	}
}

// FuzzPieces feeds three sockets arbitrary frames. Each byte of script delivers some input of one socket, or posts a
// receive. Every receive must stay within its buffer, and complete exactly once when the input has ended.
func FuzzPieces(f *testing.F) {
	f.Add(slices.Concat(divided(6), piece(0, 0, "ab"), dataFrame(3)), piece(0, 2, "cd"), piece(0, 4, "ef"), []byte{3, 200, 201, 3, 202})
	f.Add(slices.Concat(encode(wire.Frame{Kind: wire.Divided, Seq: 2, Ahead: true, Len: 2}), bye), piece(0, 0, "ab"), bye,
		[]byte{3, 252, 129, 7, 253})

	f.Fuzz(func(t *testing.T, first, second, third, script []byte) {
		streams := [][]byte{first, second, third}
		if len(slices.Concat(streams...)) > 10_000 || len(script) > 100 {
			return
		}
		c := newDividedConn(t, len(streams))
		c.countUnexpected(maxUnexpected - 1<<16) // keeps the allocations small

		const size, guard = 8, 0xee
		var bufs [][]byte
		completed := 0
		for _, step := range script {
			slot, amount := int(step%4), int(step/4)
			if slot < len(streams) {
				n := min(amount, len(streams[slot]))
				completed += len(c.deliver(slot, streams[slot][:n]))
				streams[slot] = streams[slot][n:]
			} else if c.err == nil {
				buf := bytes.Repeat([]byte{guard}, size+1)
				bufs = append(bufs, buf)
				c.recv(uint32(1+amount%3), buf[:size])
			}
		}

		for slot := range streams {
			completed += len(c.deliver(slot, streams[slot])) + len(c.end(slot))
		}
		require.NoError(t, c.Close()) // a message that matches no receive hides the end
		require.Equal(t, len(bufs), completed+len(c.poll()))
		for _, buf := range bufs {
			require.EqualValues(t, guard, buf[size])
		}
	})
}
