package intranode

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/transport"
)

// A Lane carries messages in both directions between this rank and one local peer. A long message travels in
// fragments, on whose sizes both ends must agree. Each fragment takes a slot:
//
//	| number | digest of the calls | length of the message, and form | the data, or a reference to it |
type Lane struct {
	// Sends and Receives are for the users of the lane.
	Sends, Receives Turns

	n     *Node
	peer  *member
	index int // among the lanes of the ring
	out   lane.Writer
	in    lane.Reader

	// These are offsets in the peer's segment.
	slotsOffset    int
	consumedOffset int
	ringOffset     int
}

// Turns keeps the messages of overlapping operations in order, in one direction of a lane. The other end expects
// those of an earlier operation first.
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

// A form says where the data of a slot is. It takes the low bits of the word with the length.
type form uint64

const (
	inline      form = iota // in the slot
	staged                  // in the sender's ring
	lentMapped              // in the sender's buffer, which the receiver maps
	lentPrivate             // in the sender's buffer, which the receiver reads with cross-memory attach

	formBits = 2
)

// A reference locates data that is not in its slot. It fits in the slot's first cache line.
type reference struct {
	// address has only an Offset, unless the form is lentMapped. That is the offset in the ring, or the virtual
	// address.
	address extension.Address
	factor  float64           // by which the receiver multiplies the data
	reply   extension.Address // see Loan
}

// An Envelope identifies a message. The receiver's must be equal to the sender's.
type Envelope struct {
	Call   Call
	Length int // of the whole message, in bytes
}

// header returns the header of a slot for e.
func (e Envelope) header(f form) [2]uint64 {
	return [2]uint64{e.Call.digest, uint64(e.Length)<<formBits | uint64(f)}
}

// initLanes connects this rank to each of its peers.
func (n *Node) initLanes() {
	ranks := len(n.members)
	slotsFor := func(i, k int) int { return slotsOffset + (k*ranks+i)*lane.Size }

	n.lanes = make([]*Lane, len(n.byRank)*program.Lanes)
	var writers []*lane.Writer
	for i := range n.members {
		peer := &n.members[i]
		for k := range program.Lanes {
			l := &peer.lanes[k]
			n.lanes[peer.rank*program.Lanes+k] = l
			*l = Lane{
				n:              n,
				peer:           peer,
				index:          len(writers),
				slotsOffset:    slotsFor(n.localRank, k),
				consumedOffset: counterOffset(consumedOffset, n.localRank, k),
				ringOffset:     ringOffset(ranks),
			}
			l.out = lane.NewWriter(n.own[slotsFor(i, k):], peer.segment.word(l.consumedOffset))
			l.in = lane.NewReader(peer.segment[l.slotsOffset:], n.own.word(counterOffset(consumedOffset, i, k)))
			writers = append(writers, &l.out)
		}
	}
	n.ring = lane.NewRing(n.own[ringOffset(ranks):][:ringSize(ranks)], writers)
	n.ring.SetOversubscribed(n.Host.Oversubscribed())
	n.ring.SetCompact(n.Host.Oversubscribed()) // ranks that share a CPU also share its cache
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

// RingSize returns the size of each local rank's ring in bytes. See [lane.Ring] for how much of it a rank may
// fill without waiting for its peers.
func (n *Node) RingSize() int { return n.ring.Size() }

// IsFar reports whether the peer is known to share no cache with this rank. n is the number of bytes to send.
func (l *Lane) IsFar(n int) bool { return l.n.ring.IsFar(l.index, n) }

// HasRoom reports whether l has a free slot, which each of the methods that send requires.
func (l *Lane) HasRoom() bool { return l.out.HasRoom() }

// RoomCondition returns what to wait for after HasRoom has returned false.
func (l *Lane) RoomCondition() Condition { return l.consumedCondition(l.out.RoomAt()) }

// consumedCondition holds once the peer has consumed so many messages.
func (l *Lane) consumedCondition(count uint64) Condition {
	return Condition{peer: l.peer, offset: l.consumedOffset, value: count}
}

// SendInline sends a fragment of at most lane.MaxInline bytes.
func (l *Lane) SendInline(e Envelope, data []byte) {
	copy(l.nextSlot(e, inline).Data[:], data)
	l.out.Publish()
}

// Stage copies a fragment to the ring and returns its offset, or false if there is no room. The caller must
// pass it to SendStaged, on l and any other lanes, before it stages the next one.
func (l *Lane) Stage(data []byte) (offset int, ok bool) {
	ring := l.n.ring
	offset, ok = ring.Reserve(len(data))
	if ok {
		ring.Fill(offset, data, l.index)
	}
	return offset, ok
}

// RingCondition returns what to wait for after the latest call of [Lane.Stage] has returned false.
func (n *Node) RingCondition() Condition {
	index, count := n.ring.Blocker()
	return n.members[index/program.Lanes].lanes[index%program.Lanes].consumedCondition(count)
}

// SendStaged sends the fragment at the given offset of the ring. The receiver also gets the factor.
func (l *Lane) SendStaged(e Envelope, offset int, factor float64) {
	l.n.ring.Hold(offset, l.index)

	r := referenceIn(l.nextSlot(e, staged))
	r.address.Offset = uint64(offset)
	r.factor = factor
	l.out.Publish()
}

// nextSlot returns the slot for the next fragment, with its header. The caller fills and publishes it.
func (l *Lane) nextSlot(e Envelope, f form) *lane.Slot {
	l.n.waiter.unannounced = true
	s := l.out.Slot()
	s.Header = e.header(f)
	return s
}

// Send sends data as the single fragment of the given messages of the latest operation, and waits for room if
// necessary.
func (n *Node) Send(ctx context.Context, messages []*program.Message, data []byte) error {
	offset := 0
	if len(data) > lane.MaxInline {
		var err error
		if offset, err = n.LaneOf(messages[0]).awaitStage(ctx, data); err != nil {
			return err
		}
	}

	for _, m := range messages {
		l := n.LaneOf(m)
		if !l.HasRoom() {
			if err := n.Wait(ctx, l.RoomCondition()); err != nil {
				return err
			}
		}

		e := Envelope{Call: n.calls.latest, Length: len(data)}
		if len(data) > lane.MaxInline {
			l.SendStaged(e, offset, 0)
			continue
		}
		copy(l.nextSlot(e, inline).Data[:], data)
		l.out.Publish()
	}
	return nil
}

// awaitStage is like Stage, but waits for room.
func (l *Lane) awaitStage(ctx context.Context, data []byte) (offset int, err error) {
	for {
		if offset, ok := l.Stage(data); ok {
			return offset, nil
		}
		if err := l.n.Wait(ctx, l.n.RingCondition()); err != nil {
			return 0, err
		}
	}
}

// Await waits for a message of the latest operation that has a single fragment of so many bytes and is not lent, and
// returns its data. The caller must call Consume when it has read that.
func (l *Lane) Await(ctx context.Context, length int) ([]byte, error) {
	s := l.in.Poll(l.n.waiter.spins, isLong(length))
	e := Envelope{Call: l.n.calls.latest, Length: length}
	if s != nil && s.Header == e.header(inline) && e.Length <= lane.MaxInline {
		return s.Data[:e.Length], nil
	}

	for {
		var f Fragment
		arrived, err := l.Receive(e, e.Length, false, &f)
		if arrived || err != nil {
			return f.Data, err
		}

		if err := l.n.Wait(ctx, l.MessageCondition(true)); err != nil {
			return nil, err
		}
	}
}

// isLong reports whether a fragment of the given size needs both cache lines of its slot.
func isLong(size int) bool { return size > lane.ShortInline && size <= lane.MaxInline }

// A Fragment is a part of a message that has arrived, or the whole message if it is lent.
type Fragment struct {
	// Data is valid until Lane.Consume or, if it is lent, until Lane.ReturnLoan. It is nil if the receiver must
	// use Lane.ReadLent.
	Data []byte
	// Factor is the sender's, unless the fragment is inline.
	Factor float64

	// Lent is set if the fragment is the sender's own buffer. It then covers the whole message.
	Lent bool
	// Reply, if not nil, is the lender's memory for the answer; see Loan.
	Reply   []byte
	address uintptr // for cross-memory attach
}

// Receive sets f, which must not hold a loan, to the next fragment, and reports whether it has arrived. size is
// its length in bytes unless it is lent. If spin is set, it polls for about a microsecond. The caller must call
// Consume before it receives the next fragment.
func (l *Lane) Receive(e Envelope, size int, spin bool, f *Fragment) (ok bool, err error) {
	polls := 1
	if spin {
		polls = l.n.waiter.spins
	}
	s := l.in.Poll(polls, isLong(size))
	if s == nil {
		return false, nil
	}

	if s.Header[0] != e.Call.digest {
		return false, l.n.explainMismatch(l.peer)
	}
	if length := int(s.Header[1] >> formBits); length != e.Length {
		return false, l.n.lengthMismatch(e.Call, l.peer.rank, length, e.Length)
	}

	form := form(s.Header[1] % (1 << formBits))
	r := referenceIn(s)
	switch {
	case form == inline && size <= lane.MaxInline:
		f.Data = s.Data[:size]
	case form == staged && r.address.Offset <= uint64(l.n.ring.Size()-size):
		f.Data = l.peer.segment[l.ringOffset+int(r.address.Offset):][:size]
		f.Factor = r.factor
	case form == lentMapped || form == lentPrivate:
		return true, l.borrow(r, form, e.Length, f)
	default:
		return false, l.opError(fmt.Errorf("%w: fragment of %d bytes lies outside its slot or ring", transport.ErrProtocol, size))
	}
	return true, nil
}

// MessageCondition returns what to wait for after Receive has returned false. polled is set if the caller has
// already spun on it.
func (l *Lane) MessageCondition(polled bool) Condition {
	offset, value := l.in.Awaited()
	return Condition{peer: l.peer, offset: l.slotsOffset + offset, value: value, polled: polled}
}

// Consume returns the slot and the staging memory of the latest fragment to the sender.
func (l *Lane) Consume() {
	l.in.Consume()
	l.n.waiter.unannounced = true
}

// opError attributes err to the peer.
func (l *Lane) opError(err error) error { return l.peer.opError(err) }

func (m *member) opError(err error) error {
	return &transport.OpError{Transport: "shared memory", Op: "recv", Peer: m.rank, Err: err}
}
