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

// setupMsg is a message of the protocol described at [setup]. The acceptor of a pipe also uses one to
// pass the pipe's file. The encoding is little-endian:
//
//	0             2      3   4      8             16
//	| text length | kind | 0 | rank | controlSize | text ...
//
// Descriptors travel with the first byte, as SCM_RIGHTS.
type setupMsg struct {
	kind        msgKind
	rank        int    // the rank that failed
	controlSize int    // in bytes; only in the msgFile that carries the control file
	text        string // the cause of the failure
}

type msgKind uint8

const (
	msgFile        msgKind = iota + 1 // carries the descriptor of the control file or of a pipe's file
	msgReady                          // success
	msgUnsupported                    // rank cannot share memory
	msgLost                           // rank died or is unreachable
	msgArenas                         // carries one or more arena descriptors
)

const (
	msgHeaderSize = 16
	maxText       = 2000    // bytes
	maxRank       = 1 << 30 // a message with a higher rank is malformed
	maxFDs        = 253     // per message; the kernel's SCM_MAX_FD

	// inFlightRetries is how often send retries, 1 ms apart, while too many descriptors are in flight.
	inFlightRetries = 3000
)

// encode returns the bytes of m, with the text cut to maxText.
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
	for retries := 0; ; retries++ {
		_, _, err := nc.WriteMsgUnix(m.encode(), oob, nil)
		if isRefusal(err) {
			return fmt.Errorf("%w: send file descriptors: %w", transport.ErrNotSupported, err)
		}
		if !errors.Is(err, unix.ETOOMANYREFS) {
			return wrapDisconnect(err)
		}
		if retries == inFlightRetries {
			return fmt.Errorf("%w: send file descriptors: %w; raise ulimit -n", transport.ErrNotSupported, err)
		}
		time.Sleep(time.Millisecond)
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

	knownKind := msgFile <= m.kind && m.kind <= msgArenas
	zeroPadding := b[3] == 0
	inRange := textLen <= maxText && m.rank <= maxRank && m.controlSize >= 0
	if !knownKind || !zeroPadding || !inRange {
		return m, 0, fmt.Errorf("%w: malformed setup message %x", transport.ErrProtocol, b[:])
	}
	return m, textLen, nil
}

// receive reads a message and the descriptors passed with it. The caller must check their number and
// close them.
func receive(nc *net.UnixConn) (setupMsg, []int, error) {
	const fdSize = 4 // a C int
	var head [msgHeaderSize]byte
	oob := make([]byte, unix.CmsgSpace(fdSize*maxFDs))
	n, oobLen, flags, _, err := nc.ReadMsgUnix(head[:], oob)
	fds := parseRights(oob[:oobLen])

	fail := func(err error) (setupMsg, []int, error) {
		closeFD(fds...)
		return setupMsg{}, nil, wrapDisconnect(err)
	}
	if err != nil {
		return fail(err)
	}
	m, err := receiveRest(nc, &head, n)
	if err != nil {
		return fail(err)
	}

	// oob is large enough, so a truncation means that this process had no free descriptors.
	if flags&unix.MSG_CTRUNC != 0 {
		return fail(fmt.Errorf("%w: cannot receive shared-memory file descriptors; raise ulimit -n", transport.ErrNotSupported))
	}
	return m, fds, nil
}

// receiveRest reads the rest of a message whose first n bytes are in head.
func receiveRest(nc *net.UnixConn, head *[msgHeaderSize]byte, n int) (setupMsg, error) {
	if _, err := io.ReadFull(nc, head[n:]); err != nil {
		return setupMsg{}, err
	}
	m, textLen, err := parseSetupMsg(head)
	if err != nil {
		return setupMsg{}, err
	}

	text := make([]byte, textLen)
	if _, err := io.ReadFull(nc, text); err != nil {
		return setupMsg{}, err
	}
	m.text = string(text)
	return m, nil
}

// parseRights returns the descriptors in the ancillary data of a message, if there are any.
func parseRights(oob []byte) []int {
	cmsgs, _ := unix.ParseSocketControlMessage(oob)
	if len(cmsgs) == 0 {
		return nil
	}
	fds, _ := unix.ParseUnixRights(&cmsgs[0])
	return fds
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
