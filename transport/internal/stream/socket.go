//go:build unix

package stream

import (
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// A socket is one non-blocking socket of a connection. It is guarded by t.mu; see beginIO for the exception.
type socket struct {
	t    *Transport
	c    *conn
	slot int        // 0 for the first socket; the same at both ends
	fd   int        // -1 once it is closed
	tls  *tlsSocket // nil unless the socket is encrypted
	tx   sender
	rx   receiver

	inFlight  bool        // from a send until a check has seen all data acknowledged
	acked     uint64      // the latest AckState.Acked
	stall     *stallState // nil unless an acknowledgment is overdue
	probeAddr string      // the argument for Config.Probe
	ends      string      // see describeEnds

	sendBuffer int // the latest argument of Config.SetSendBuffer

	hasSent       bool // a frame has been queued on it
	needsFarewell bool // the kernel's count of unacknowledged bytes is unusable
	farewell      farewell
	owesReceipt   bool        // the peer has asked for a receipt in the handshake; see farewell
	receiptTimer  *time.Timer // nil unless owesReceipt

	flushErr   error         // how the socket has ended during Flush, with data pending
	flushErrAt time.Duration // see Transport.now
}

// newSocket duplicates nc's descriptor, so the caller must still close nc. The socket uses raw system calls
// because package net costs ten times as much for small messages.
func (t *Transport) newSocket(nc net.Conn, dialer bool) (*socket, error) {
	if encrypted, ok := nc.(*auth.Conn); ok {
		nc = encrypted.NetConn()
	}
	fd, err := dupFD(nc)
	if err != nil {
		return nil, err
	}

	s := &socket{t: t, fd: fd}
	if t.cfg.SetOptions != nil {
		t.cfg.SetOptions(fd, nc, t.id.PeerTimeout)
	}
	if t.cfg.Probe != nil {
		s.probeAddr = probeAddr(nc, dialer)
		s.ends = describeEnds(nc)
	}
	return s, nil
}

// describeEnds returns the IP addresses of nc for an error, as in "from 10.0.0.1 to 10.0.0.2".
func describeEnds(nc net.Conn) string {
	local, _, _ := net.SplitHostPort(nc.LocalAddr().String())
	remote, _, _ := net.SplitHostPort(nc.RemoteAddr().String())
	return fmt.Sprintf("from %s to %s", local, remote)
}

// takeSession takes over the TLS session of nc, if it has one. Afterward, nc can only be closed.
func (s *socket) takeSession(nc net.Conn) {
	if encrypted, ok := nc.(*auth.Conn); ok {
		s.tls = newTLSSocket(s.fd, encrypted)
	}
}

// dupFD duplicates the socket descriptor of nc. The caller must close the result.
func dupFD(nc net.Conn) (fd int, err error) {
	err = withFD(nc, func(original int) (err error) {
		fd, err = unix.FcntlInt(uintptr(original), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("duplicate file descriptor (check ulimit -n): %w", err)
		}
		return nil
	})
	return fd, err
}

// withFD calls use with the socket descriptor of nc.
func withFD(nc net.Conn, use func(fd int) error) error {
	if encrypted, ok := nc.(*auth.Conn); ok {
		nc = encrypted.NetConn()
	}
	socket, ok := nc.(syscall.Conn)
	if !ok {
		return fmt.Errorf("%w: %T is not a socket", transport.ErrInvalid, nc)
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}

	var useErr error
	err = raw.Control(func(fd uintptr) { useErr = use(int(fd)) })
	return errors.Join(err, useErr)
}

func (s *socket) isFirst() bool { return s.slot == 0 }

// close closes the descriptor, unless that has happened. No other goroutine may be using it.
func (s *socket) close() {
	if s.receiptTimer != nil {
		s.receiptTimer.Stop()
	}
	s.endStall()
	if s.fd < 0 {
		return
	}

	if s.t.cfg.BeforeClose != nil {
		s.t.cfg.BeforeClose(s.fd)
	}
	unix.Close(s.fd)
	s.fd = -1
}

// drainInput shuts down the write side and discards unread input. Closing a socket with unread
// input would reset it and drop data that has not been delivered yet.
func (s *socket) drainInput() {
	const maxReads = 1 << 12 // more than a socket buffer holds

	unix.Shutdown(s.fd, unix.SHUT_WR)
	_, _ = s.discardInput(maxReads, s.readRaw) // the socket is closed next in any case
}

// sendControlFrame makes a best-effort attempt to send a frame without payload. It does nothing
// while another frame is partially written. The caller must fail the connection next.
func (s *socket) sendControlFrame(kind wire.FrameKind) {
	s.c.awaitIO()
	if s.c.released() || !s.atFrameBoundary() {
		return
	}

	var header [wire.FrameSize]byte
	wire.Frame{Kind: kind, Job: s.t.id.Job}.Put(header[:])
	s.tryWrite(header[:])
}

// atFrameBoundary reports whether a new frame may be written.
func (s *socket) atFrameBoundary() bool {
	unsentRecords := s.tls != nil && s.tls.sealed > 0
	return s.tx.sent == 0 && !unsentRecords && s.farewell.written == 0
}

// sendHelloStatus replies to the dialer's hello. It returns false if the dialer has disconnected.
func (s *socket) sendHelloStatus(status wire.HelloStatus) bool {
	// A dialer that is still waiting sends nothing, so the socket has neither data nor EOF.
	var b [1]byte
	_, _, err := unix.Recvfrom(s.fd, b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
	if err != unix.EAGAIN {
		return false
	}

	s.tryWrite([]byte{byte(status)})
	return true
}

// tryWrite makes one attempt to write a few bytes, and returns how many it has written.
func (s *socket) tryWrite(b []byte) int {
	if s.tls == nil {
		n, _ := writePlain(s.fd, b)
		return n
	}

	var v vector
	v.add(b)
	n, _ := s.tls.write(&v)
	return n
}
