package intranode

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"

	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/transport"
)

// A Lane carries the messages of collectives in both directions between this rank and one local peer. A long message
// travels in pieces, on whose sizes both ends must agree. Each piece takes a slot, whose label is that of its [Envelope].
type Lane struct {
	// Sends and Receives are for the users of the lane.
	Sends, Receives Turns

	n          *Node
	peer       *member
	peerOffset int // of the peer's end, in its segment
	end        lane.Lane
}

// Turns keeps the messages of overlapping operations in order, in one direction of a lane, because the other
// end expects those of an earlier operation first. An operation takes a turn for each of its messages when it
// starts. It may handle a message only when that message's turn is next, and then ends the turn.
type Turns struct{ taken, ended uint64 }

// Take returns a turn after all earlier ones.
func (t *Turns) Take() (turn uint64) {
	turn = t.taken
	t.taken++
	return turn
}

// IsNext reports whether all turns before the given one have ended.
func (t *Turns) IsNext(turn uint64) bool { return turn == t.ended }

// End ends the next turn.
func (t *Turns) End() { t.ended++ }

// An Envelope identifies a message. The receiver's must be equal to the sender's.
type Envelope struct {
	Call   Call
	Length int // of the whole message, in bytes
}

// label returns the label of the slots of the message. If the calls match, the difference between two labels is that
// between the lengths. Otherwise it is a random number.
func (e Envelope) label() uint64 { return e.Call.digest + uint64(e.Length) }

// maxLength exceeds the length of any message in bytes.
const maxLength = 1 << 44

// initLanes connects this rank to each local rank.
func (n *Node) initLanes() {
	ranks := len(n.members)
	g := geometry(ranks)
	n.maxPiece = g.LargeBlock

	var memory [][]byte
	for i := range n.members {
		memory = append(memory, n.members[i].segment[poolOffset(ranks):][:g.PoolSize()])
	}
	n.pool = lane.NewPool(g, memory, n.localRank)
	n.pool.SetCrowded(n.Host.Oversubscribed())

	n.lanes = make([]*Lane, len(n.byRank)*program.Lanes)
	for i := range n.members {
		peer := &n.members[i]
		for k := range program.Lanes {
			l := &peer.lanes[k]
			*l = Lane{n: n, peer: peer, peerOffset: endOffset(ranks, n.localRank, k)}
			n.pool.Connect(&l.end, n.own[endOffset(ranks, i, k):], peer.segment[l.peerOffset:])
			n.lanes[peer.rank*program.Lanes+k] = l
		}
	}
}

// Lane returns lane k to rank, or nil if that is not a local rank. n may be nil.
func (n *Node) Lane(rank, k int) *Lane {
	if n == nil || rank >= len(n.byRank) {
		return nil
	}
	return n.lanes[rank*program.Lanes+k]
}

// LaneOf returns the lane of a message to or from a local rank.
func (n *Node) LaneOf(m *program.Message) *Lane { return n.lanes[m.Peer*program.Lanes+m.Lane] }

// MaxPiece returns the size in bytes of the longest piece. It is the same on all local ranks.
func (n *Node) MaxPiece() int { return n.maxPiece }

// Capacity returns the number of pieces of the given size in bytes that this rank can stage without waiting for its peers.
func (n *Node) Capacity(size int) int { return n.pool.Capacity(size) }

// IsFar reports whether the peer is known to share no cache with this rank. n is the number of bytes to send.
func (l *Lane) IsFar(n int) bool { return l.end.IsFar(n) }

// HasRoom reports whether l has a free slot, which each of the methods that send requires.
func (l *Lane) HasRoom() bool { return l.end.HasRoom() }

// RoomCondition returns what to wait for after HasRoom has returned false.
func (l *Lane) RoomCondition() Condition { return l.consumedCondition(l.end.RoomAt()) }

// consumedCondition holds once the peer has consumed so many slots.
func (l *Lane) consumedCondition(count uint64) Condition {
	return Condition{peer: l.peer, offset: l.peerOffset + l.end.CounterOffset(), value: count}
}

// A Factor is the number by which the receiver of an input multiplies it. It travels as the note of each piece.
type Factor [wordSize]byte

// Set stores x in f, and returns f as a note.
func (f *Factor) Set(x float64) (note []byte) {
	binary.LittleEndian.PutUint64(f[:], math.Float64bits(x))
	return f[:]
}

// Fits reports whether so many bytes, including any note, fit in a slot. A longer piece must be staged.
func (l *Lane) Fits(bytes int) bool { return bytes <= l.end.MaxInline() }

// SendInline sends a piece that fits in its slot. note is nil or a [Factor].
func (l *Lane) SendInline(e Envelope, note, data []byte) {
	l.n.waiter.unannounced = true
	l.end.SendInline(e.label(), note, data)
}

// Stage copies a piece to a block, and reports whether there was one. The caller must call SendStaged on so many lanes as
// there are readers, before it stages the next piece.
func (l *Lane) Stage(data []byte, readers int) bool { return l.end.Stage(data, readers) }

// MetCondition returns a condition that holds.
func (n *Node) MetCondition() Condition { return n.members[n.localRank].lanes[0].consumedCondition(0) }

// BlockCondition returns what [Lane.Stage] needs for a piece of the given size.
func (n *Node) BlockCondition(size int) Condition {
	index, count := n.pool.Blocker(size)
	return n.members[index/program.Lanes].lanes[index%program.Lanes].consumedCondition(count)
}

// SendStaged sends the piece that was staged last. note is nil or a [Factor].
func (l *Lane) SendStaged(e Envelope, note []byte) {
	l.n.waiter.unannounced = true
	l.end.SendStaged(e.label(), note)
}

// Send sends data, which fits in a slot, as the single piece of the given messages of the latest operation. It waits
// for room if necessary.
func (n *Node) Send(ctx context.Context, messages []*program.Message, data []byte) error {
	e := Envelope{Call: n.calls.latest, Length: len(data)}
	for _, m := range messages {
		l := n.LaneOf(m)
		for !l.HasRoom() {
			if err := n.Wait(ctx, l.RoomCondition()); err != nil {
				return err
			}
		}
		l.SendInline(e, nil, data)
	}
	return nil
}

// Await waits for the next message of the latest operation and returns its data. The message must consist of a
// single piece of length bytes, and must not be lent. The caller must call Consume when it has read the data.
func (l *Lane) Await(ctx context.Context, length int) ([]byte, error) {
	for {
		var f Fragment
		arrived, err := l.Receive(Envelope{Call: l.n.calls.latest, Length: length}, length, true, &f)
		if arrived || err != nil {
			return f.Data, err
		}

		if err := l.n.Wait(ctx, l.MessageCondition(true)); err != nil {
			return nil, err
		}
	}
}

// A Fragment is a piece of a message that has arrived, or the whole message if it is lent.
type Fragment struct {
	// Data is valid until Lane.Consume or, if it is lent, until Lane.ReturnLoan. It is nil if the receiver must
	// use Lane.ReadLent.
	Data []byte
	// Factor is the sender's, if it has sent one.
	Factor float64

	// Lent is set if the fragment is the sender's own buffer. It then covers the whole message.
	Lent bool
	// Reply, if not nil, is the lender's memory for the answer; see lane.Loan.
	Reply   []byte
	address uintptr // for cross-memory attach

	// These are set if the lender offers to share the copying.
	share          *lane.Loan
	finishedOffset int // of Share.Finished, in the lender's segment
}

// Receive sets f, which must not hold a loan, to the next fragment, and reports whether it has arrived. size is
// its length in bytes unless it is lent. If spin is set, it polls for about a microsecond. The caller must call
// Consume before it receives the next fragment.
func (l *Lane) Receive(e Envelope, size int, spin bool, f *Fragment) (ok bool, err error) {
	polls := 1
	if spin {
		polls = l.n.waiter.polls
	}
	s := l.end.Poll(polls, size)
	if s == nil {
		return false, nil
	}
	if label := s.Label; label != e.label() {
		return false, l.explainLabel(e, label)
	}

	note := s.Inline()
	switch form := s.Form(); {
	case form == lane.Lent:
		return true, l.borrow(s.Loan(), e.Length, f)
	case form == lane.Staged:
		f.Data = l.end.Piece(s)
	case form == lane.Inline && len(note) >= size:
		f.Data = note[len(note)-size:]
		note = note[:len(note)-size]
	default:
		f.Data = nil
	}
	if f.Data == nil || len(f.Data) != size {
		return false, l.malformed(size)
	}

	if len(note) == len(Factor{}) {
		f.Factor = math.Float64frombits(binary.LittleEndian.Uint64(note))
	}
	return true, nil
}

// checkWhole returns an error unless the next slot, which is published, holds the whole message e and nothing else.
func (l *Lane) checkWhole(e Envelope) error {
	if label := l.end.Peek().Label; label != e.label() {
		return l.explainLabel(e, label)
	}
	if l.end.PollData(1, e.label(), e.Length) == nil {
		return l.malformed(e.Length)
	}
	return nil
}

func (l *Lane) malformed(size int) error {
	return l.opError(fmt.Errorf("%w: piece of %d bytes lies outside its slot or block", transport.ErrProtocol, size))
}

// explainLabel returns the error for a slot whose label is not that of e.
func (l *Lane) explainLabel(e Envelope, label uint64) error {
	length := label - e.Call.digest
	sameCalls := length < maxLength && !l.n.differs(l.peer, l.n.latestInCommon(l.peer))
	if sameCalls {
		return l.n.lengthMismatch(e.Call, l.peer.rank, int(length), e.Length)
	}
	return l.n.explainMismatch(l.peer)
}

// MessageCondition returns what to wait for after Receive has returned false. polled is set if the caller has
// already spun on it.
func (l *Lane) MessageCondition(polled bool) Condition {
	offset, value := l.end.Awaited()
	return Condition{peer: l.peer, offset: l.peerOffset + offset, value: value, polled: polled}
}

// Consume returns the slot and the block of the latest fragment to the sender.
func (l *Lane) Consume() {
	l.end.Consume()
	l.n.waiter.unannounced = true
}

// opError attributes err to the peer.
func (l *Lane) opError(err error) error { return l.peer.opError(err) }

func (m *member) opError(err error) error {
	return &transport.OpError{Transport: "shared memory", Op: "recv", Peer: m.rank, Err: err}
}
