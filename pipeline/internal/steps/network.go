package steps

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/transport"
)

// A call's messages to a remote peer form a stream of records. A record is one chunk, and the first record also
// begins with the fingerprint. Records have no length field, because the receiver knows their sizes once the
// fingerprints have matched. Each message of the transport is a buffer with as many whole records as are ready
// and fit in BufferSize. For example, these are two messages:
//
//	| fingerprint | chunk | chunk |    | chunk |

// The tags of the messages that can start a collective on a connection.
const (
	// FingerprintTag marks a message of the progress loop, which contains only a fingerprint.
	FingerprintTag = 1
	// RecordsTag marks a buffer of records.
	RecordsTag = 2
	// LossTag replaces FingerprintTag in a call that the sender paces because it has lost packets.
	LossTag = 3
	// PacedTag replaces FingerprintTag in a call that the sender paces because one of its peers has lost packets.
	PacedTag = 4
)

// maxPosted limits the outstanding sends of a channel. Every transport accepts so many.
const maxPosted = 4

// The ID of a request consists of the index of its channel and a bit for its direction.
const (
	channelShift = 32
	sendBit      = 1
)

// network carries the messages of one call to and from the ranks that do not share memory with this one.
type network struct {
	engine    *Engine
	call      *Call
	channels  []channel // by program.Message.PeerIndex; empty within a host
	successor int       // the index of the first channel to a higher rank; see flush
	pooled    bool      // the buffers come from the pool, and not from the call's scratch memory

	outstanding int // requests that have been posted and have not completed
	taken       int // send buffers in use
	filled      int // send buffers with records, whose send has not completed
	unposted    int // filled buffers that have not been posted
}

// A channel is a call's use of one connection.
type channel struct {
	rank int
	conn transport.Conn // nil for a local rank

	records int          // number of all records to send; set by demand
	toSend  int          // their bytes
	room    staging.Span // for the remaining ones, unless the buffers are pooled
	out     []buffer     // oldest first
	posted  int          // length of the part of out that has been posted

	expected int          // bytes of records that have not been consumed
	in       staging.Span // posted or being read
	tag      uint32       // of the message in it
	unread   []byte       // of that message
	timed    bool         // the next record has an open span
}

// A buffer holds records to send.
type buffer struct {
	staging.Span
	length  int // of the records, in bytes
	records int
}

// reset prepares n for c.
func (n *network) reset(e *Engine, c *Call) {
	n.engine = e
	n.call = c
	n.channels = n.channels[:0]
	if c.job.Method.WithinHost {
		return
	}

	peers := c.sequence.Peers
	n.successor, _ = slices.BinarySearch(peers, c.job.Rank())
	n.channels = slices.Grow(n.channels, len(peers))[:len(peers)]
	for i, rank := range peers {
		ch := &n.channels[i]
		*ch = channel{rank: rank, out: ch.out[:0]}
		if !e.isLocal(rank) {
			ch.conn = e.conns[rank]
		}
	}

	for _, m := range c.sequence.Receives {
		if ch := &n.channels[m.PeerIndex]; ch.conn != nil {
			ch.expected += recordSize(m, c.job.Chunks[m.Chunk].Len)
		}
	}
}

// scratchSizes returns the number of bytes that ch needs in each direction, unless the buffers are pooled.
func (ch *channel) scratchSizes() (out, in int) {
	return lane.WholeLines(ch.toSend), lane.WholeLines(min(ch.expected, BufferSize))
}

// demand returns what the channels need if the buffers are not pooled. It is called once, before start.
func (n *network) demand() (d job.Demand) {
	if len(n.channels) == 0 {
		return d
	}

	c := n.call
	for _, m := range c.sequence.Sends {
		if ch := &n.channels[m.PeerIndex]; ch.conn != nil {
			ch.toSend += recordSize(m, c.job.Chunks[m.Chunk].Len)
			ch.records++
		}
	}

	var traffic job.Traffic
	for i := range n.channels {
		ch := &n.channels[i]
		out, in := ch.scratchSizes()
		d.Scratch += out + in
		traffic.Add(ch.toSend, ch.expected)

		// A channel has one receive at a time, and each of its sends holds at least one record.
		d.Requests = max(d.Requests, 1, min(ch.records, maxPosted))
	}
	d.Traffic = traffic.Busiest(c.job.Program)
	return d
}

// start cuts the buffers from scratch, unless that is nil, and posts the first receives.
func (n *network) start(scratch *staging.Span) error {
	n.pooled = scratch == nil
	for i := range n.channels {
		if ch := &n.channels[i]; !n.pooled {
			out, in := ch.scratchSizes()
			ch.room = scratch.Cut(out)
			ch.in = scratch.Cut(in)
		}
		if err := n.postReceive(i); err != nil {
			return err
		}
	}
	return nil
}

// recordSize returns the size in bytes of the record for m, whose chunk has the given size.
func recordSize(m *program.Message, size int) int {
	if m.First {
		return job.FingerprintSize + size
	}
	return size
}

// makeRoom reports whether send can append m, whose chunk has size bytes.
func (n *network) makeRoom(m *program.Message, size int) (ok bool, err error) {
	ch := &n.channels[m.PeerIndex]
	size = recordSize(m, size)
	fitsInLastBuffer := len(ch.out) > ch.posted && ch.out[len(ch.out)-1].length+size <= BufferSize
	if size == 0 || fitsInLastBuffer {
		return true, nil
	}

	memory := ch.room
	if n.pooled {
		if n.taken == maxSending {
			return false, nil
		}
		memory, err = n.engine.pool.take()
		if err != nil && n.filled > 0 { // the memory is exhausted, but a buffer will be free
			return false, nil
		}
		if err != nil {
			return false, err
		}
	}

	ch.out = append(ch.out, buffer{Span: memory})
	n.taken++
	return true, nil
}

// send appends the record for m, for which makeRoom has succeeded.
func (n *network) send(m *program.Message, data []byte) {
	size := recordSize(m, len(data))
	if size == 0 {
		return
	}

	ch := &n.channels[m.PeerIndex]
	b := &ch.out[len(ch.out)-1]
	if b.records == 0 { // not in makeRoom, because the step may then still have to wait for a local peer
		n.filled++
		n.unposted++
	}
	b.records++
	if !n.pooled {
		ch.room.Cut(size)
	}

	if m.First {
		b.length += copy(b.Bytes[b.length:], n.call.job.Fingerprint[:])
	}
	tracer := n.call.place.Tracer
	tracer.Begin(observe.Copying, 0, len(data))
	b.length += copy(b.Bytes[b.length:], data)
	tracer.End(observe.Copying, 0)
	tracer.BeginPeer(observe.Sending, uint64(ch.rank), ch.rank, len(data))
}

// flush posts the buffers that hold records, up to maxPosted per channel. It begins with the next higher rank. If
// all ranks began with the same one, its link would be busy while the others are idle.
func (n *network) flush() error {
	for distance := 0; distance < len(n.channels) && n.unposted > 0; distance++ {
		i := (n.successor + distance) % len(n.channels)
		ch := &n.channels[i]
		for ch.posted < min(len(ch.out), maxPosted) && ch.out[ch.posted].records > 0 {
			b := &ch.out[ch.posted]
			req := n.request(uint64(i)<<channelShift|sendBit, &b.Span, b.length)
			if err := ch.conn.PostSend(req); err != nil {
				return err
			}

			ch.posted++
			n.unposted--
			n.outstanding++
		}
	}
	return nil
}

// request returns a request for the first length bytes of memory.
func (n *network) request(id uint64, memory *staging.Span, length int) transport.Request {
	req := n.call.place.Request(n.call.job, id)
	req.Region = memory.Region
	req.Off = memory.Off
	req.Len = length
	req.Tag = RecordsTag
	return req
}

// postReceive posts the next receive of channel i, if the call needs more data.
func (n *network) postReceive(i int) (err error) {
	ch := &n.channels[i]
	if ch.expected == 0 {
		return nil
	}
	if n.pooled {
		if ch.in, err = n.engine.pool.take(); err != nil {
			return err
		}
	}

	n.outstanding++
	return ch.conn.PostRecv(n.request(uint64(i)<<channelShift, &ch.in, len(ch.in.Bytes)))
}

// receive returns the chunk of m, which has size bytes, if it has arrived.
func (n *network) receive(m *program.Message, size int) (data []byte, arrived bool, err error) {
	ch := &n.channels[m.PeerIndex]
	record := recordSize(m, size)
	if record == 0 {
		return nil, true, nil
	}

	tracer := n.call.place.Tracer
	if !ch.timed {
		ch.timed = true
		tracer.BeginPeer(observe.Receiving, uint64(ch.rank), ch.rank, size)
	}
	if len(ch.unread) == 0 {
		return nil, false, nil
	}
	ch.timed = false
	tracer.End(observe.Receiving, uint64(ch.rank))

	// Check the fingerprint before the length and the tag. If the peer has made a different call, the fingerprint
	// gives the best explanation, even if that peer runs its call in the progress loop.
	j := n.call.job
	if m.First && len(ch.unread) >= job.FingerprintSize {
		if err := checkFingerprint(j, ch); err != nil {
			return nil, false, err
		}
	}
	if len(ch.unread) < record || len(ch.unread) > ch.expected || ch.tag != RecordsTag {
		return nil, false, n.protocolError(ch, fmt.Sprintf("received %d bytes with tag %#x; want %d bytes of operation %d",
			len(ch.unread), ch.tag, record, j.Seq))
	}
	return ch.unread[record-size : record], true, nil
}

// checkFingerprint compares the fingerprint with which the unread data of ch begins.
func checkFingerprint(j *job.Job, ch *channel) error {
	theirs := (*[job.FingerprintSize]byte)(ch.unread)
	if *theirs == j.Fingerprint || j.Check == nil {
		return nil
	}
	return j.Check(ch.rank, j.Fingerprint[:], theirs[:])
}

// consume releases the record that receive has returned.
func (n *network) consume(m *program.Message, size int) error {
	ch := &n.channels[m.PeerIndex]
	record := recordSize(m, size)
	ch.unread = ch.unread[record:]
	ch.expected -= record
	if record == 0 || len(ch.unread) > 0 {
		return nil
	}

	if n.pooled {
		n.engine.pool.put(ch.in)
	}
	return n.postReceive(m.PeerIndex)
}

func (n *network) complete(done *transport.Completion) error {
	if done.Err != nil {
		return done.Err
	}
	n.outstanding--

	ch := &n.channels[done.ID>>channelShift]
	switch {
	case done.ID&sendBit != 0:
		n.completeSend(ch)
	case done.N == 0:
		return n.protocolError(ch, "received an empty message")
	default:
		ch.unread = ch.in.Bytes[:done.N]
		ch.tag = done.Tag
	}
	return nil
}

// completeSend frees the oldest buffer of ch.
func (n *network) completeSend(ch *channel) {
	b := &ch.out[0]
	for range b.records {
		n.call.place.Tracer.End(observe.Sending, uint64(ch.rank))
	}
	if n.pooled {
		n.engine.pool.put(b.Span)
	}

	ch.out = append(ch.out[:0], ch.out[1:]...)
	ch.posted--
	n.taken--
	n.filled--
}

// receiver returns a rank to which a send has not completed, or -1.
func (n *network) receiver() int {
	for i := range n.channels {
		if ch := &n.channels[i]; ch.posted > 0 {
			return ch.rank
		}
	}
	return -1
}

func (n *network) protocolError(ch *channel, text string) error {
	err := fmt.Errorf("%w: %s", transport.ErrProtocol, text)
	return &transport.OpError{Transport: n.engine.tr.Caps().Name, Op: "recv", Peer: ch.rank, Err: err}
}
