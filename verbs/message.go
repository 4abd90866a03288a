package verbs

import (
	"encoding/binary"
	"fmt"

	"github.com/ringo-ccl/ringo/transport"
)

// message is what ranks tell each other beside payloads.
type message struct {
	kind messageKind
	seq  uint32
	tag  uint32
	n    uint32 // bytes: of the payload, or that there is room for
	rkey uint32 // to the memory that a credit is about
	addr uint64 // where that is
}

type messageKind uint8

const (
	msgCredit    messageKind = iota + 1 // the next payload may be written there
	msgPayload                          // the payload has been written, or was empty
	msgTruncated                        // it was longer than the credit, and was not written
)

// messageSize is the length of an encoded message in bytes.
const messageSize = 32

const messageMagic = 0x566e52 // "RnV"

func (m message) put(b *[messageSize]byte) {
	le := binary.LittleEndian
	le.PutUint32(b[0:], messageMagic<<8|uint32(m.kind))
	le.PutUint32(b[4:], m.seq)
	le.PutUint32(b[8:], m.tag)
	le.PutUint32(b[12:], m.n)
	le.PutUint64(b[16:], m.addr)
	le.PutUint32(b[24:], m.rkey)
	le.PutUint32(b[28:], 0)
}

func parseMessage(b []byte) (message, error) {
	if len(b) != messageSize {
		return message{}, fmt.Errorf("%w: a message of %d bytes", transport.ErrProtocol, len(b))
	}
	le := binary.LittleEndian
	head := le.Uint32(b)
	m := message{kind: messageKind(head), seq: le.Uint32(b[4:]), tag: le.Uint32(b[8:]), n: le.Uint32(b[12:]), addr: le.Uint64(b[16:]), rkey: le.Uint32(b[24:])}
	if head>>8 != messageMagic || m.kind < msgCredit || m.kind > msgTruncated || le.Uint32(b[28:]) != 0 {
		return message{}, fmt.Errorf("%w: %x is no message", transport.ErrProtocol, b)
	}
	return m, nil
}

// qpInfo is what the ends of a connection tell each other over the control
// transport: how to reach the pair.
type qpInfo struct {
	qpn, psn uint32
	gid      [16]byte
	lid      uint16
	mtu      uint8
	ready    bool // the sender's pair is connected: it may be written to
}

// qpInfoSize is the length of an encoded greeting in bytes.
const qpInfoSize = 40

const qpInfoMagic = 0x476e5201 // version 1, "RnG"

func (g *qpInfo) put(b []byte) {
	le := binary.LittleEndian
	clear(b[:qpInfoSize])
	le.PutUint32(b[0:], qpInfoMagic)
	le.PutUint32(b[4:], g.qpn)
	le.PutUint32(b[8:], g.psn)
	copy(b[12:28], g.gid[:])
	le.PutUint16(b[28:], g.lid)
	b[30] = g.mtu
	if g.ready {
		b[31] = 1
	}
}

func parseQPInfo(b []byte) (qpInfo, error) {
	if len(b) != qpInfoSize {
		return qpInfo{}, fmt.Errorf("%w: a greeting of %d bytes", transport.ErrProtocol, len(b))
	}
	le := binary.LittleEndian
	g := qpInfo{qpn: le.Uint32(b[4:]), psn: le.Uint32(b[8:]), gid: [16]byte(b[12:28]), lid: le.Uint16(b[28:]), mtu: b[30], ready: b[31] == 1}
	if le.Uint32(b) != qpInfoMagic || b[31] > 1 || g.mtu < 1 || g.mtu > 5 || g.psn >= 1<<24 || g.qpn >= 1<<24 {
		return qpInfo{}, fmt.Errorf("%w: %x is no greeting of this version", transport.ErrProtocol, b)
	}
	return g, nil
}
