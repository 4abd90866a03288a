//go:build linux

package stream

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/transport"
)

// A scriptedLink is a link on which nothing can advance. Its peer answers the wakeup request all the
// same, as it does when it consumes an earlier message. The peer's two actions take place at chosen
// steps, where a step is the start or the end of a call of the link.
type scriptedLink struct {
	Link             // nil; the other methods must not be called
	fd, peerFD       int
	recvReadsSocket  bool
	clearAt, writeAt int // steps

	steps     int
	requested bool
	owesByte  bool // the peer has cleared the request and has yet to write
}

func (l *scriptedLink) step() {
	if l.steps == l.clearAt {
		l.peerClears()
	}
	if l.steps == l.writeAt {
		l.peerWrites()
	}
	l.steps++
}

func (l *scriptedLink) peerClears() {
	l.owesByte = l.owesByte || l.requested
	l.requested = false
}

func (l *scriptedLink) peerWrites() {
	if l.owesByte {
		unix.Write(l.peerFD, []byte{0})
	}
	l.owesByte = false
}

func (l *scriptedLink) Send([]byte, uint32, uint32) (Progress, error) {
	l.step()
	defer l.step()
	return Blocked, nil
}

func (l *scriptedLink) Recv([]byte) (Envelope, Progress, error) {
	l.step()
	defer l.step()
	if l.recvReadsSocket {
		l.ReadSocket()
	}
	return Envelope{}, Blocked, nil
}

func (l *scriptedLink) RequestWakeup(send, recv bool) {
	l.step()
	defer l.step()
	l.requested = send || recv
}

func (l *scriptedLink) WakeupRequested() bool {
	l.step()
	defer l.step()
	return l.requested
}

func (l *scriptedLink) ReadSocket() {
	l.step()
	defer l.step()
	unix.Read(l.fd, make([]byte, 16))
}

func (l *scriptedLink) CancelSend() {}
func (l *scriptedLink) Close(error) {}

// TestNoWakeupIsLost tries every interleaving of a peer's wakeup with the preparations for a sleep, and
// with each of the reasons for reading the socket during them.
func TestNoWakeupIsLost(t *testing.T) {
	const maxSteps = 14
	for _, livenessCheck := range []bool{false, true} {
		for _, recvReadsSocket := range []bool{false, true} {
			for clearAt := range maxSteps {
				for writeAt := clearAt; writeAt < maxSteps; writeAt++ {
					l := &scriptedLink{recvReadsSocket: recvReadsSocket, clearAt: clearAt, writeAt: writeAt}
					schedule := fmt.Sprintf("liveness check: %v, link: %+v", livenessCheck, *l)

					require.False(t, sleepsForever(t, l, livenessCheck), schedule)
					require.Less(t, l.steps, maxSteps, "some interleavings were not tried")
				}
			}
		}
	}
}

// sleepsForever reports whether a transport with the link l decides to sleep, and a later message then
// fails to make its socket readable.
func sleepsForever(t *testing.T, l *scriptedLink, livenessCheck bool) bool {
	tr, c, peerFD := socketPair(t)
	defer unix.Close(peerFD)
	defer tr.Close()

	l.fd = c.fd
	l.peerFD = peerFD
	c.link = l
	require.NoError(t, c.PostSend(transport.Request{}))
	require.NoError(t, c.PostRecv(transport.Request{}))
	if livenessCheck {
		c.idlePolls = pollsPerLivenessCheck - 1
	}

	if idle := tr.requestWakeups(); !idle {
		require.False(t, l.requested, "the transport stays awake without a reason")
		return false
	}

	l.peerClears()
	l.peerWrites()
	readable, err := unix.Poll([]unix.PollFd{{Fd: int32(c.fd), Events: unix.POLLIN}}, 0)
	require.NoError(t, err)
	return readable == 0
}
