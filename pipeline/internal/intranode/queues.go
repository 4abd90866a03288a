package intranode

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/transport"
)

// A Queue carries messages in both directions between this rank and one local peer. A long message travels in
// fragments, on whose sizes both ends must agree. Each fragment takes an entry:
//
//	| number | digest of the calls | length of the message, and form | the data, or a reference to it |
type Queue struct {
	// Sends and Receives are for the users of the queue.
	Sends, Receives Turns

	n     *Node
	peer  *member
	index int // among the queues of the ring
	out   lane.Writer
	in    lane.Reader

	// These are offsets in the peer's segment.
	entriesOffset  int
	consumedOffset int
	ringOffset     int
}

// Turns keeps the messages of overlapping operations in order, in one direction of a queue, because the other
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

// A form says where the data of an entry is. It takes the low bits of the word with the length.
type form uint64

const (
	inline      form = iota // in the entry
	staged                  // in the sender's ring
	lentMapped              // in the sender's buffer, which the receiver maps
	lentPrivate             // in the sender's buffer, which the receiver reads with cross-memory attach
	question                // like staged, but the receiver may overwrite it with its answer
	answer                  // in the receiver's ring, in place of a question

	formBits = 3
)

// A reference locates data that is not in its entry. It fits in the entry's first cache line.
type reference struct {
	// address locates the data. Only the form lentMapped uses its Segment. In the other forms, its Offset is an
	// offset in a ring or, for lentPrivate, a virtual address of the sender.
	address extension.Address
	factor  float64           // by which the receiver multiplies the data
	reply   extension.Address // see Loan
}

// An Envelope identifies a message. The receiver's must be equal to the sender's.
type Envelope struct {
	Call   Call
	Length int // of the whole message, in bytes
}

// header returns the header of an entry for e.
func (e Envelope) header(f form) [2]uint64 {
	return [2]uint64{e.Call.digest, uint64(e.Length)<<formBits | uint64(f)}
}

// initQueues connects this rank to each of its peers.
func (n *Node) initQueues() {
	ranks := len(n.members)
	entriesFor := func(i, k int) int { return entriesOffset + (k*ranks+i)*lane.Size }

	n.queues = make([]*Queue, len(n.byRank)*program.Queues)
	var writers []*lane.Writer
	for i := range n.members {
		peer := &n.members[i]
		for k := range program.Queues {
			q := &peer.queues[k]
			n.queues[peer.rank*program.Queues+k] = q
			*q = Queue{
				n:              n,
				peer:           peer,
				index:          len(writers),
				entriesOffset:  entriesFor(n.localRank, k),
				consumedOffset: counterOffset(consumedOffset, n.localRank, k),
				ringOffset:     ringOffset(ranks),
			}
			q.out = lane.NewWriter(n.own[entriesFor(i, k):], peer.segment.word(q.consumedOffset))
			q.in = lane.NewReader(peer.segment[q.entriesOffset:], n.own.word(counterOffset(consumedOffset, i, k)))
			writers = append(writers, &q.out)
		}
	}
	n.ring = lane.NewRing(n.own[ringOffset(ranks):][:ringSize(ranks)], writers)
	n.ring.SetOversubscribed(n.Host.Oversubscribed())
	n.ring.SetCompact(n.Host.Oversubscribed()) // ranks that share a CPU also share its cache
}

// Queue returns queue k to rank, or nil if that is not a local rank. n may be nil.
func (n *Node) Queue(rank, k int) *Queue {
	if n == nil || rank >= len(n.byRank) {
		return nil
	}
	return n.queues[rank*program.Queues+k]
}

// QueueOf returns the queue of a message to or from a local rank.
func (n *Node) QueueOf(m *program.Message) *Queue { return n.queues[m.Peer*program.Queues+m.Queue] }

// RingSize returns the size of each local rank's ring in bytes. See [lane.Ring] for how much of it a rank may
// fill without waiting for its peers.
func (n *Node) RingSize() int { return n.ring.Size() }

// IsFar reports whether the peer is known to share no cache with this rank. n is the number of bytes to send.
func (q *Queue) IsFar(n int) bool { return q.n.ring.IsFar(q.index, n) }

// HasRoom reports whether q has a free entry, which each of the methods that send requires.
func (q *Queue) HasRoom() bool { return q.out.HasRoom() }

// RoomCondition returns what to wait for after HasRoom has returned false.
func (q *Queue) RoomCondition() Condition { return q.consumedCondition(q.out.RoomAt()) }

// consumedCondition holds once the peer has consumed so many messages.
func (q *Queue) consumedCondition(count uint64) Condition {
	return Condition{peer: q.peer, offset: q.consumedOffset, value: count}
}

// SendInline sends a fragment of at most lane.MaxInline bytes.
func (q *Queue) SendInline(e Envelope, data []byte) {
	copy(q.nextEntry(e, inline).Data[:], data)
	q.out.Publish()
}

// Stage copies a fragment to the ring and returns its offset, or false if there is no room. The caller must
// pass it to SendStaged, on q and any other queues, or to SendQuestion, before it stages the next one.
func (q *Queue) Stage(data []byte) (offset int, ok bool) {
	ring := q.n.ring
	offset, ok = ring.Reserve(len(data))
	if ok {
		ring.Fill(offset, data, q.index)
	}
	return offset, ok
}

// RingCondition returns what to wait for after the latest call of [Queue.Stage] has returned false.
func (n *Node) RingCondition() Condition {
	index, count := n.ring.Blocker()
	return n.members[index/program.Queues].queues[index%program.Queues].consumedCondition(count)
}

// SendStaged sends the fragment at the given offset of the ring. The receiver also gets the factor.
func (q *Queue) SendStaged(e Envelope, offset int, factor float64) {
	q.n.ring.Hold(offset, q.index)
	q.sendReference(e, staged, offset, factor)
}

// SendQuestion is like SendStaged for an input that the receiver will reduce and send back. Such a fragment is
// called a question, and the receiver may overwrite it with the result, which is called the answer; see
// [Queue.Answer].
//
// The ring considers the fragment free once the receiver has consumed the question, so it does not protect the
// answer. The caller must receive the answer before the question and all fragments staged after it exceed three
// quarters of the ring. It must not send the same fragment on another queue.
func (q *Queue) SendQuestion(e Envelope, offset int, factor float64) {
	form := question
	if q.n.ring.IsCompact() { // it may reuse the fragment at once
		form = staged
	}

	q.n.ring.Hold(offset, q.index)
	q.sendReference(e, form, offset, factor)
}

// ShouldAnswer reports whether Answer is possible and worthwhile for f, which has arrived on q.
func (q *Queue) ShouldAnswer(f *Fragment) bool {
	return f.isQuestion && !q.n.ring.BypassesCache(q.index)
}

// Answer sends data by overwriting the question f, which must have the same length and have arrived from the
// same peer.
//
// This is faster than staging the data in this rank's own ring. This CPU has just read the cache lines of f, so
// it can overwrite them without fetching them. The lines of its own ring would first have to be taken back from
// the peer's cache. The gain is known only from an Intel Xeon.
func (q *Queue) Answer(e Envelope, f *Fragment, data []byte) {
	lane.Copy(f.Data, data)
	q.sendReference(e, answer, f.offset, 0)
}

// sendReference sends a fragment that lies at the given offset of a ring.
func (q *Queue) sendReference(e Envelope, f form, offset int, factor float64) {
	r := referenceIn(q.nextEntry(e, f))
	r.address.Offset = uint64(offset)
	r.factor = factor
	q.out.Publish()
}

// nextEntry returns the entry for the next fragment, with its header. The caller fills and publishes it.
func (q *Queue) nextEntry(e Envelope, f form) *lane.Entry {
	q.n.waiter.unannounced = true
	s := q.out.Entry()
	s.Header = e.header(f)
	return s
}

// Send sends data as the single fragment of the given messages of the latest operation, and waits for room if
// necessary.
func (n *Node) Send(ctx context.Context, messages []*program.Message, data []byte) error {
	offset := 0
	if len(data) > lane.MaxInline {
		var err error
		if offset, err = n.QueueOf(messages[0]).awaitStage(ctx, data); err != nil {
			return err
		}
	}

	for _, m := range messages {
		q := n.QueueOf(m)
		if !q.HasRoom() {
			if err := n.Wait(ctx, q.RoomCondition()); err != nil {
				return err
			}
		}

		e := Envelope{Call: n.calls.latest, Length: len(data)}
		if len(data) > lane.MaxInline {
			q.SendStaged(e, offset, 0)
			continue
		}
		copy(q.nextEntry(e, inline).Data[:], data)
		q.out.Publish()
	}
	return nil
}

// awaitStage is like Stage, but waits for room.
func (q *Queue) awaitStage(ctx context.Context, data []byte) (offset int, err error) {
	for {
		if offset, ok := q.Stage(data); ok {
			return offset, nil
		}
		if err := q.n.Wait(ctx, q.n.RingCondition()); err != nil {
			return 0, err
		}
	}
}

// Await waits for the next message of the latest operation and returns its data. The message must consist of a
// single fragment of length bytes, and must not be lent. The caller must call Consume when it has read the
// data.
func (q *Queue) Await(ctx context.Context, length int) ([]byte, error) {
	s := q.in.Poll(q.n.waiter.spins, isLong(length))
	e := Envelope{Call: q.n.calls.latest, Length: length}
	if s != nil && s.Header == e.header(inline) && e.Length <= lane.MaxInline {
		return s.Data[:e.Length], nil
	}

	for {
		var f Fragment
		arrived, err := q.Receive(e, e.Length, false, &f)
		if arrived || err != nil {
			return f.Data, err
		}

		if err := q.n.Wait(ctx, q.MessageCondition(true)); err != nil {
			return nil, err
		}
	}
}

// isLong reports whether a fragment of the given size needs both cache lines of its entry.
func isLong(size int) bool { return size > lane.ShortInline && size <= lane.MaxInline }

// A Fragment is a part of a message that has arrived, or the whole message if it is lent.
type Fragment struct {
	// Data is valid until Queue.Consume or, if it is lent, until Queue.ReturnLoan. It is nil if the receiver must
	// use Queue.ReadLent.
	Data []byte
	// Factor is the sender's, unless the fragment is inline.
	Factor float64

	isQuestion bool // see Queue.SendQuestion
	offset     int  // of a question, in the sender's ring

	// Lent is set if the fragment is the sender's own buffer. It then covers the whole message.
	Lent bool
	// Reply, if not nil, is the lender's memory for the answer; see Loan.
	Reply   []byte
	address uintptr // for cross-memory attach
}

// Receive sets f, which must not hold a loan, to the next fragment, and reports whether it has arrived. size is
// its length in bytes unless it is lent. If spin is set, it polls for about a microsecond. The caller must call
// Consume before it receives the next fragment.
func (q *Queue) Receive(e Envelope, size int, spin bool, f *Fragment) (ok bool, err error) {
	polls := 1
	if spin {
		polls = q.n.waiter.spins
	}
	s := q.in.Poll(polls, isLong(size))
	if s == nil {
		return false, nil
	}

	if s.Header[0] != e.Call.digest {
		return false, q.n.explainMismatch(q.peer)
	}
	if length := int(s.Header[1] >> formBits); length != e.Length {
		return false, q.n.lengthMismatch(e.Call, q.peer.rank, length, e.Length)
	}

	form := form(s.Header[1] % (1 << formBits))
	r := referenceIn(s)
	fitsInRing := r.address.Offset <= uint64(q.n.ring.Size()-size)
	f.isQuestion = form == question
	switch {
	case form == inline && size <= lane.MaxInline:
		f.Data = s.Data[:size]
	case (form == staged || form == question) && fitsInRing:
		f.offset = int(r.address.Offset)
		f.Data = q.peer.segment[q.ringOffset+f.offset:][:size]
		f.Factor = r.factor
	case form == answer && fitsInRing:
		f.Data = q.n.own[q.ringOffset+int(r.address.Offset):][:size]
	case form == lentMapped || form == lentPrivate:
		return true, q.borrow(r, form, e.Length, f)
	default:
		return false, q.opError(fmt.Errorf("%w: fragment of %d bytes lies outside its entry or ring", transport.ErrProtocol, size))
	}
	return true, nil
}

// MessageCondition returns what to wait for after Receive has returned false. polled is set if the caller has
// already spun on it.
func (q *Queue) MessageCondition(polled bool) Condition {
	offset, value := q.in.Awaited()
	return Condition{peer: q.peer, offset: q.entriesOffset + offset, value: value, polled: polled}
}

// Consume returns the entry and the staging memory of the latest fragment to the sender.
func (q *Queue) Consume() {
	q.in.Consume()
	q.n.waiter.unannounced = true
}

// opError attributes err to the peer.
func (q *Queue) opError(err error) error { return q.peer.opError(err) }

func (m *member) opError(err error) error {
	return &transport.OpError{Transport: "shared memory", Op: "recv", Peer: m.rank, Err: err}
}
