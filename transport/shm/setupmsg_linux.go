package shm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/transport"
)

// setupMsg is a message of the protocol described at [setup].
type setupMsg struct {
	kind        msgKind
	rank        int    // the rank that failed
	controlSize int    // in bytes; msgOffer only
	text        string // the cause of the failure
}

type msgKind uint8

const (
	msgOffer       msgKind = iota + 1 // carries the descriptor of the control file or of a link's file
	msgReady                          // success
	msgUnsupported                    // rank cannot share memory
	msgLost                           // rank died or is unreachable
	msgArenas                         // carries one or more arena descriptors
)

const (
	msgHeaderSize = 16
	maxText       = 2000 // bytes
	maxFDs        = 253  // per message; the kernel's SCM_MAX_FD

	// inFlightRetries is how often send retries, 1 ms apart, while too many descriptors are in flight.
	inFlightRetries = 3000
)

func (m setupMsg) encode() []byte {
	text := m.text[:min(len(m.text), maxText)]
	b := make([]byte, msgHeaderSize, msgHeaderSize+len(text))
	binary.LittleEndian.PutUint16(b[0:], uint16(len(text)))
	b[2] = byte(m.kind)
	binary.LittleEndian.PutUint32(b[4:], uint32(m.rank))
	binary.LittleEndian.PutUint64(b[8:], uint64(m.controlSize))
	return append(b, text...)
}

// send writes m and passes fds with SCM_RIGHTS.
func (m setupMsg) send(nc *net.UnixConn, fds ...int) error {
	var oob []byte
	if len(fds) > 0 {
		oob = unix.UnixRights(fds...)
	}
	// RLIMIT_NOFILE also limits the descriptors that all processes of a user have sent but not yet
	// received; see unix(7). The leader sends ranks² of them, so it may have to wait for receivers.
	for retries := 0; ; time.Sleep(time.Millisecond) {
		_, _, err := nc.WriteMsgUnix(m.encode(), oob, nil)
		if !errors.Is(err, unix.ETOOMANYREFS) {
			return wrapDisconnect(err)
		}
		if retries++; retries > inFlightRetries {
			return fmt.Errorf("%w: send file descriptors: %w; raise ulimit -n", transport.ErrNotSupported, err)
		}
	}
}

// parseSetupMsg decodes a message header and returns the length of the text that follows it.
func parseSetupMsg(b *[msgHeaderSize]byte) (m setupMsg, textLen int, err error) {
	m = setupMsg{
		kind:        msgKind(b[2]),
		rank:        int(binary.LittleEndian.Uint32(b[4:])),
		controlSize: int(binary.LittleEndian.Uint64(b[8:])),
	}
	textLen = int(binary.LittleEndian.Uint16(b[0:]))
	if m.kind < msgOffer || m.kind > msgArenas || b[3] != 0 || textLen > maxText || m.rank > 1<<30 || m.controlSize < 0 {
		return m, 0, fmt.Errorf("%w: malformed setup message %x", transport.ErrProtocol, b[:])
	}
	return m, textLen, nil
}

// receive reads a message and the descriptors passed with it, which the caller must close.
func receive(nc *net.UnixConn) (m setupMsg, fds []int, err error) {
	var b [msgHeaderSize]byte
	oob := make([]byte, unix.CmsgSpace(4*maxFDs))
	n, oobLen, flags, _, err := nc.ReadMsgUnix(b[:], oob)
	if cmsgs, _ := unix.ParseSocketControlMessage(oob[:oobLen]); len(cmsgs) > 0 {
		fds, _ = unix.ParseUnixRights(&cmsgs[0]) // the caller checks the count
	}
	if err == nil {
		_, err = io.ReadFull(nc, b[n:])
	}
	textLen := 0
	if err == nil {
		m, textLen, err = parseSetupMsg(&b)
	}
	text := make([]byte, textLen)
	if err == nil {
		_, err = io.ReadFull(nc, text)
	}
	m.text = string(text)
	if err == nil && flags&unix.MSG_CTRUNC != 0 {
		err = fmt.Errorf("%w: cannot receive shared-memory file descriptors; raise ulimit -n", transport.ErrNotSupported)
	}
	if err != nil {
		closeFD(fds...)
		return m, nil, wrapDisconnect(err)
	}
	return m, fds, nil
}

// wrapDisconnect converts the errors of a broken connection to ErrPeerLost.
func wrapDisconnect(err error) error {
	for _, target := range []error{io.EOF, io.ErrUnexpectedEOF, unix.ECONNRESET, unix.EPIPE} {
		if errors.Is(err, target) {
			return fmt.Errorf("%w during shared-memory setup", transport.ErrPeerLost)
		}
	}
	return err
}
