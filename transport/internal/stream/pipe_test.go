//go:build linux

package stream

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/transport"
)

// A scriptedPipe is a pipe on which nothing can advance. Its peer answers the wakeup request all the
// same, as it does when it consumes an earlier message. The peer's two actions take place at chosen
// steps, where a step is the start or the end of a call of the pipe.
type scriptedPipe struct {
	Pipe             // nil; the other methods must not be called
	fd, peerFD       int
	recvReadsSocket  bool
	clearAt, writeAt int // steps

	steps     int
	requested bool
	owesByte  bool // the peer has cleared the request and has yet to write
}

func (p *scriptedPipe) step() {
	if p.steps == p.clearAt {
		p.peerClears()
	}
	if p.steps == p.writeAt {
		p.peerWrites()
	}
	p.steps++
}

func (p *scriptedPipe) peerClears() {
	p.owesByte = p.owesByte || p.requested
	p.requested = false
}

func (p *scriptedPipe) peerWrites() {
	if p.owesByte {
		unix.Write(p.peerFD, []byte{0})
	}
	p.owesByte = false
}

func (p *scriptedPipe) Send([]byte, uint32, uint32) (Progress, error) {
	p.step()
	defer p.step()
	return Blocked, nil
}

func (p *scriptedPipe) Recv([]byte) (Envelope, Progress, error) {
	p.step()
	defer p.step()
	if p.recvReadsSocket {
		p.ReadSocket()
	}
	return Envelope{}, Blocked, nil
}

func (p *scriptedPipe) RequestWakeup(send, recv bool) {
	p.step()
	defer p.step()
	p.requested = send || recv
}

func (p *scriptedPipe) WakeupRequested() bool {
	p.step()
	defer p.step()
	return p.requested
}

func (p *scriptedPipe) ReadSocket() {
	p.step()
	defer p.step()
	unix.Read(p.fd, make([]byte, 16))
}

func (p *scriptedPipe) Cancel()     {}
func (p *scriptedPipe) Close(error) {}

// TestNoWakeupIsLost tries every interleaving of a peer's wakeup with the preparations for a sleep, and
// with each of the reasons for reading the socket during them.
func TestNoWakeupIsLost(t *testing.T) {
	const maxSteps = 14
	for _, livenessCheck := range []bool{false, true} {
		for _, recvReadsSocket := range []bool{false, true} {
			for clearAt := range maxSteps {
				for writeAt := clearAt; writeAt < maxSteps; writeAt++ {
					p := &scriptedPipe{recvReadsSocket: recvReadsSocket, clearAt: clearAt, writeAt: writeAt}
					schedule := fmt.Sprintf("liveness check: %v, pipe: %+v", livenessCheck, *p)

					require.False(t, sleepsForever(t, p, livenessCheck), schedule)
					require.Less(t, p.steps, maxSteps, "some interleavings were not tried")
				}
			}
		}
	}
}

// sleepsForever reports whether a transport with the pipe p decides to sleep, and a later message then
// fails to make its socket readable.
func sleepsForever(t *testing.T, p *scriptedPipe, livenessCheck bool) bool {
	tr, c, peerFD := socketPair(t)
	defer unix.Close(peerFD)
	defer tr.Close()

	p.fd = c.first.fd
	p.peerFD = peerFD
	c.pipe = p
	require.NoError(t, c.PostSend(transport.Request{}))
	require.NoError(t, c.PostRecv(transport.Request{}))
	if livenessCheck {
		c.idlePolls = pollsPerLivenessCheck - 1
	}

	if idle := tr.requestWakeups(); !idle {
		require.False(t, p.requested, "the transport stays awake without a reason")
		return false
	}

	p.peerClears()
	p.peerWrites()
	readable, err := unix.Poll([]unix.PollFd{{Fd: int32(c.first.fd), Events: unix.POLLIN}}, 0)
	require.NoError(t, err)
	return readable == 0
}
