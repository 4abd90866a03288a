package shm

import (
	"encoding/binary"
	"runtime/debug"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
)

// This file writes and reads the slots of a pipe's lane, and implements [extension.MessageLane]. The label of a slot holds
// the Seq of its message in the low half, and the Tag in the high half. The note of a staged piece begins with the length
// of the whole message. In a packet, the header follows in the note, so that the payload is aligned in its block.

const (
	// lengthNote is the size of that length in bytes.
	lengthNote       = 4
	packetHeaderSize = extension.LaneHeaderSize
)

// Lane implements [stream.Pipe].
func (p *pipe) Lane() extension.MessageLane {
	p.users.Add(1)
	p.pool.SetCrowded(p.t.Host().Oversubscribed())
	return p
}

// Release implements [extension.MessageLane]. It unmaps the connection's file after its last user.
func (p *pipe) Release() {
	if p.users.Add(-1) == 0 {
		_ = unix.Munmap(p.mapping)
	}
}

// TrySend implements [extension.MessageLane].
func (p *pipe) TrySend(header *[packetHeaderSize]byte, payload []byte, seq uint32) (ok bool) {
	l := &p.lane
	if atomic.LoadUint32(&p.peer.closed) != 0 || !l.HasRoom() {
		return false
	}

	defer safecopy.Restore(debug.SetPanicOnFault(true), &ok)
	length := packetHeaderSize + len(payload)
	if length <= l.MaxInline() {
		l.SendWithHeader(uint64(seq), header, payload)
	} else if len(payload) > min(p.maxPiece, extension.MaxLanePayload) || !p.sendStaged(uint64(seq), length, header[:], payload) {
		return false
	}
	p.notify(wakeForRecv)
	return true
}

// sendPiece sends data as a piece of a message of total bytes, and reports whether there was room. The caller must call
// notify. sendPiece has no effect if reading data faults.
func (p *pipe) sendPiece(label uint64, total int, data []byte) bool {
	l := &p.lane
	switch {
	case !l.HasRoom():
		return false
	case len(data) == total && total <= l.MaxInline():
		l.Send(label, data)
		return true
	}
	return p.sendStaged(label, total, nil, data)
}

// sendStaged is the part of sendPiece that needs a block. header, which may be empty, precedes data in the piece.
func (p *pipe) sendStaged(label uint64, total int, header, data []byte) bool {
	if !p.lane.Stage(data, 1) {
		return false
	}

	var note [lengthNote + packetHeaderSize]byte
	binary.LittleEndian.PutUint32(note[:], uint32(total))
	n := lengthNote + copy(note[lengthNote:], header)
	p.lane.SendStaged(label, note[:n])
	return true
}

// Next implements [extension.MessageLane].
func (p *pipe) Next(polls, expected int, seq uint32) (header *[packetHeaderSize]byte, payload []byte) {
	s := p.lane.Poll(polls, expected)
	if s == nil || s.Label != uint64(seq) {
		return nil, nil
	}

	if data := s.Inline(); s.Form() == lane.Inline && len(data) >= packetHeaderSize && len(data) <= p.lane.MaxInline() {
		return (*[packetHeaderSize]byte)(data), data[packetHeaderSize:]
	}

	prefix, data, total := p.decode(s)
	switch {
	case len(prefix)+len(data) != total || total < packetHeaderSize || total > packetHeaderSize+extension.MaxLanePayload:
		return nil, nil
	case len(prefix) == 0:
		return (*[packetHeaderSize]byte)(data), data[packetHeaderSize:]
	default:
		return (*[packetHeaderSize]byte)(prefix), data
	}
}

// decode returns the piece in s, the next slot, and the length of its whole message. The piece is header, which may be
// empty, followed by data. data is nil unless s is valid, and inline or staged.
func (p *pipe) decode(s *lane.Slot) (header, data []byte, total int) {
	inline := s.Inline()
	switch form := s.Form(); {
	case form == lane.Inline && len(inline) <= p.lane.MaxInline():
		return nil, inline, len(inline)
	case form == lane.Staged && (len(inline) == lengthNote || len(inline) == lengthNote+packetHeaderSize):
		if data := p.lane.Piece(s); data != nil {
			return inline[lengthNote:], data, int(binary.LittleEndian.Uint32(inline))
		}
	}
	return nil, nil, 0
}

// Take implements [extension.MessageLane].
func (p *pipe) Take() {
	p.lane.Consume()
	p.notify(wakeForSend)
}

// notify wakes the peer if it sleeps waiting for event. Call it after the store that makes the event visible.
func (p *pipe) notify(event uint32) {
	lane.Fence()
	if atomic.LoadUint32(&p.peer.wakeup)&event != 0 { // the load leaves the peer's cache line unmodified
		p.wakePeer()
	}
}
