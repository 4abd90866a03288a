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
// the Seq of its message in the low half, and the Tag in the high half. The note of a staged piece holds the length of the
// whole message.

// lengthNote is the size of that note in bytes.
const lengthNote = 4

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
func (p *pipe) TrySend(header, payload []byte, seq uint32) (ok bool) {
	length := len(header) + len(payload)
	if length > p.maxPiece || atomic.LoadUint32(&p.peer.closed) != 0 {
		return false
	}

	defer safecopy.Restore(debug.SetPanicOnFault(true), &ok) // a posted send reports the fault
	if !p.sendPiece(uint64(seq), length, header, payload) {
		return false
	}
	p.notify(wakeForRecv)
	return true
}

// sendPiece sends header followed by data as a piece of a message of total bytes, and reports whether there was room.
// The caller must call notify. sendPiece has no effect if reading data faults.
func (p *pipe) sendPiece(label uint64, total int, header, data []byte) bool {
	l := &p.lane
	switch length := len(header) + len(data); {
	case !l.HasRoom():
		return false
	case length == total && length <= l.MaxInline():
		l.SendInline(label, header, data)
		return true
	case !l.StageWithHeader(header, data):
		return false
	}

	var note [lengthNote]byte
	binary.LittleEndian.PutUint32(note[:], uint32(total))
	l.SendStaged(label, note[:])
	return true
}

// Next implements [extension.MessageLane].
func (p *pipe) Next(polls, expected int, seq uint32) []byte {
	s := p.lane.Poll(polls, expected)
	if s == nil || s.Label != uint64(seq) {
		return nil
	}

	data, total := p.decode(s)
	if len(data) != total {
		return nil
	}
	return data
}

// decode returns the data of s, the next slot, and the length of its whole message. The data is nil unless s is valid, and
// inline or staged.
func (p *pipe) decode(s *lane.Slot) (data []byte, total int) {
	inline := s.Inline()
	switch form := s.Form(); {
	case form == lane.Inline && len(inline) <= p.lane.MaxInline():
		return inline, len(inline)
	case form == lane.Staged && len(inline) == lengthNote:
		return p.lane.Piece(s), int(binary.LittleEndian.Uint32(inline))
	default:
		return nil, 0
	}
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
