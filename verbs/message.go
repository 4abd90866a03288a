package verbs

import (
	"encoding/binary"
	"fmt"

	"github.com/ringo-ccl/ringo/transport"
)

// message is a credit or a notification, sent over the QP. See docs/internals/wire.md for the layout.
type message struct {
	kind  messageKind
	ahead bool
	seq   uint32
	tag   uint32
	n     uint32 // payload length, or buffer length for a credit, in bytes
	rkey  uint32 // remote key of the buffer (credits only)
	addr  uint64 // address of the buffer (credits only)
}

type messageKind uint8

const (
	msgCredit    messageKind = iota + 1 // advertises a receive buffer
	msgPayload                          // the payload has been written, or was empty
	msgTruncated                        // the payload exceeded the buffer and was not written
)

const (
	messageSize  = 32       // length of an encoded message in bytes
	messageMagic = 0x566e52 // "RnV", in the three bytes after the kind
	flagAhead    = 1
)

func (m message) put(b *[messageSize]byte) {
	le := binary.LittleEndian
	le.PutUint32(b[0:], messageMagic<<8|uint32(m.kind))
	le.PutUint32(b[4:], m.seq)
	le.PutUint32(b[8:], m.tag)
	le.PutUint32(b[12:], m.n)
	le.PutUint64(b[16:], m.addr)
	le.PutUint32(b[24:], m.rkey)

	var flags uint32
	if m.ahead {
		flags = flagAhead
	}
	le.PutUint32(b[28:], flags)
}

func parseMessage(b []byte) (message, error) {
	if len(b) != messageSize {
		return message{}, fmt.Errorf("%w: message has %d bytes, want %d", transport.ErrProtocol, len(b), messageSize)
	}

	le := binary.LittleEndian
	m := message{
		kind: messageKind(b[0]),
		seq:  le.Uint32(b[4:]),
		tag:  le.Uint32(b[8:]),
		n:    le.Uint32(b[12:]),
		addr: le.Uint64(b[16:]),
		rkey: le.Uint32(b[24:]),
	}
	magic := le.Uint32(b[0:]) >> 8
	flags := le.Uint32(b[28:])
	m.ahead = flags == flagAhead

	knownKind := m.kind >= msgCredit && m.kind <= msgTruncated
	if magic != messageMagic || !knownKind || flags&^flagAhead != 0 {
		return message{}, fmt.Errorf("%w: malformed message %x", transport.ErrProtocol, b)
	}
	return m, nil
}

// qpInfo is the handshake message that carries a QP's address over the control connection. See
// docs/internals/wire.md for the layout.
type qpInfo struct {
	qpn   uint32   // QP number
	psn   uint32   // sequence number of the first packet
	gid   [16]byte // global address of the port
	lid   uint16   // address of the port within an InfiniBand subnet
	mtu   uint8    // enum ibv_mtu
	ready bool     // the sender's QP is connected and can receive
}

const (
	qpInfoSize  = 40         // length of an encoded qpInfo in bytes
	qpInfoMagic = 0x476e5201 // version 1, "RnG"
)

// InfiniBand defines these ranges for the fields of qpInfo.
const (
	maxQPN = 1<<24 - 1
	maxPSN = 1<<24 - 1
	minMTU = 1 // 256 bytes
	maxMTU = 5 // 4096 bytes
)

func (info *qpInfo) put(b []byte) {
	le := binary.LittleEndian
	clear(b[:qpInfoSize])
	le.PutUint32(b[0:], qpInfoMagic)
	le.PutUint32(b[4:], info.qpn)
	le.PutUint32(b[8:], info.psn)
	copy(b[12:28], info.gid[:])
	le.PutUint16(b[28:], info.lid)
	b[30] = info.mtu
	if info.ready {
		b[31] = 1
	}
}

func parseQPInfo(b []byte) (qpInfo, error) {
	if len(b) != qpInfoSize {
		return qpInfo{}, fmt.Errorf("%w: QP handshake has %d bytes, want %d", transport.ErrProtocol, len(b), qpInfoSize)
	}

	le := binary.LittleEndian
	magic := le.Uint32(b[0:])
	readyByte := b[31]
	info := qpInfo{
		qpn:   le.Uint32(b[4:]),
		psn:   le.Uint32(b[8:]),
		gid:   [16]byte(b[12:28]),
		lid:   le.Uint16(b[28:]),
		mtu:   b[30],
		ready: readyByte == 1,
	}

	validFormat := magic == qpInfoMagic && readyByte <= 1
	validNumbers := info.qpn <= maxQPN && info.psn <= maxPSN
	validMTU := info.mtu >= minMTU && info.mtu <= maxMTU
	if !validFormat || !validNumbers || !validMTU {
		return qpInfo{}, fmt.Errorf("%w: QP handshake %x is malformed or from another version", transport.ErrProtocol, b)
	}
	return info, nil
}
