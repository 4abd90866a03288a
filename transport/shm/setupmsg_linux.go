package shm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/transport"
)

// setupMsg is what members tell each other while they make a team.
type setupMsg struct {
	kind        msgKind
	rank        int    // whom it is about
	controlSize int    // the length of an offered board, in bytes
	text        string // what is wrong
}

type msgKind uint8

const (
	msgOffer       msgKind = iota + 1 // the team's file comes along
	msgReady                          // the member uses it
	msgUnsupported                    // rank cannot share memory
	msgLost                           // rank does not come
)

const (
	msgHeaderSize = 16
	maxText       = 2000 // bytes
)

func (n setupMsg) encode() []byte {
	text := n.text[:min(len(n.text), maxText)]
	b := make([]byte, msgHeaderSize, msgHeaderSize+len(text))
	binary.LittleEndian.PutUint16(b[0:], uint16(len(text)))
	b[2] = byte(n.kind)
	binary.LittleEndian.PutUint32(b[4:], uint32(n.rank))
	binary.LittleEndian.PutUint64(b[8:], uint64(n.controlSize))
	return append(b, text...)
}

// parseSetupMsg reads all but the text, and says how long that is.
func parseSetupMsg(b *[msgHeaderSize]byte) (n setupMsg, text int, err error) {
	n = setupMsg{kind: msgKind(b[2]), rank: int(binary.LittleEndian.Uint32(b[4:])), controlSize: int(binary.LittleEndian.Uint64(b[8:]))}
	text = int(binary.LittleEndian.Uint16(b[0:]))
	if n.kind < msgOffer || n.kind > msgLost || b[3] != 0 || text > maxText || n.rank > 1<<30 || n.controlSize < 0 {
		return n, 0, fmt.Errorf("%w: %x while a team is made", transport.ErrProtocol, b[:])
	}
	return n, text, nil
}

// send writes a note, and a descriptor unless fd is -1.
func (n setupMsg) send(nc *net.UnixConn, fd int) error {
	var oob []byte
	if fd >= 0 {
		oob = unix.UnixRights(fd)
	}
	_, _, err := nc.WriteMsgUnix(n.encode(), oob, nil)
	return wrapDisconnect(err)
}

// wrapDisconnect is err, or that the other process has gone.
func wrapDisconnect(err error) error {
	for _, end := range []error{io.EOF, io.ErrUnexpectedEOF, unix.ECONNRESET, unix.EPIPE} {
		if errors.Is(err, end) {
			return fmt.Errorf("%w while a team was made", transport.ErrPeerLost)
		}
	}
	return err
}

// receive reads a note, and the descriptor that came along or -1.
func receive(nc *net.UnixConn) (n setupMsg, fd int, err error) {
	var b [msgHeaderSize]byte
	oob := make([]byte, unix.CmsgSpace(4))
	got, rights, flags, _, err := nc.ReadMsgUnix(b[:], oob)
	fd = descriptorIn(oob[:rights])
	if err == nil {
		_, err = io.ReadFull(nc, b[got:])
	}
	length := 0
	if err == nil {
		n, length, err = parseSetupMsg(&b)
	}
	text := make([]byte, length)
	if err == nil {
		_, err = io.ReadFull(nc, text)
	}
	n.text = string(text)
	switch {
	case err != nil:
	case flags&unix.MSG_CTRUNC != 0:
		err = fmt.Errorf("%w: this process has no place for the descriptor of shared memory; raise ulimit -n", transport.ErrNotSupported)
	case (n.kind == msgOffer) != (fd >= 0):
		err = fmt.Errorf("%w: a descriptor too many or too few while a team is made", transport.ErrProtocol)
	}
	if err != nil {
		closeFD(fd)
		fd = -1
	}
	return n, fd, wrapDisconnect(err)
}

// descriptorIn is the one descriptor that came with a note, or -1.
func descriptorIn(oob []byte) int {
	messages, err := unix.ParseSocketControlMessage(oob)
	if err != nil || len(messages) == 0 {
		return -1
	}
	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil || len(fds) == 0 {
		return -1
	}
	return fds[0] // there is room for one only
}
