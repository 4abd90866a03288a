package steps

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/sys/shmqueue"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/transport"
)

// A call's messages to a remote peer form a stream of records. A record is a chunk, preceded by the fingerprint if
// it is the first. It has no length, because the receiver knows what to expect once the fingerprint has matched. A
// buffer holds as many whole records as are ready and fit in BufferSize, and is one message of the transport:
//
//	| fingerprint | chunk | chunk |    | chunk |

// The tags of the messages that can start a collective on a connection.
const (
	// FingerprintTag marks a message of the progress loop, which contains only a fingerprint.
	FingerprintTag = 1
	// RecordsTag marks a buffer of records.
	RecordsTag = 2
)

// maxPosted limits the outstanding sends of a link. Every transport accepts so many.
const maxPosted = 4

// The ID of a request consists of the index of its link and a bit for its direction.
const (
	linkShift = 32
	sendBit   = 1
)

// network carries the messages of one call to and from the ranks that do not share memory with this one.
type network struct {
	engine *Engine
	call   *Call
	links  []link // by program.Message.Link; empty within a host
	pooled bool   // the buffers come from the pool, and not from the call's scratch memory

	outstanding int // requests that have been posted and have not completed
	taken       int // send buffers in use
	filled      int // send buffers with records, whose send has not completed
	unposted    int // filled buffers that have not been posted
}

// A link is a call's use of one connection.
type link struct {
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
	n.links = n.links[:0]
	if c.job.Method.WithinHost {
		return
	}

	peers := c.sequence.Peers
	n.links = slices.Grow(n.links, len(peers))[:len(peers)]
	for i, rank := range peers {
		l := &n.links[i]
		*l = link{rank: rank, out: l.out[:0]}
		if !e.isLocal(rank) {
			l.conn = e.conns[rank]
		}
	}

	for _, m := range c.sequence.Receives {
		if l := &n.links[m.Link]; l.conn != nil {
			l.expected += recordSize(m, c.job.Chunks[m.Chunk].Len)
		}
	}
}

// scratchSizes returns the number of bytes that l needs in each direction, unless the buffers are pooled.
func (l *link) scratchSizes() (out, in int) {
	return shmqueue.WholeLines(l.toSend), shmqueue.WholeLines(min(l.expected, BufferSize))
}

// demand returns what the links need if the buffers are not pooled. It is called once, before start.
func (n *network) demand() (d job.Demand) {
	if len(n.links) == 0 {
		return d
	}

	c := n.call
	for _, m := range c.sequence.Sends {
		if l := &n.links[m.Link]; l.conn != nil {
			l.toSend += recordSize(m, c.job.Chunks[m.Chunk].Len)
			l.records++
		}
	}

	var traffic job.Traffic
	for i := range n.links {
		l := &n.links[i]
		out, in := l.scratchSizes()
		d.Scratch += out + in
		traffic.Add(l.toSend, l.expected)

		// A link has one receive at a time, and each of its sends holds at least one record.
		d.Requests = max(d.Requests, 1, min(l.records, maxPosted))
	}
	d.Traffic = traffic.Busiest(c.job.Program)
	return d
}

// start cuts the buffers from scratch, unless that is nil, and posts the first receives.
func (n *network) start(scratch *staging.Span) error {
	n.pooled = scratch == nil
	for i := range n.links {
		if l := &n.links[i]; !n.pooled {
			out, in := l.scratchSizes()
			l.room = scratch.Cut(out)
			l.in = scratch.Cut(in)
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
	l := &n.links[m.Link]
	size = recordSize(m, size)
	fitsInLastBuffer := len(l.out) > l.posted && l.out[len(l.out)-1].length+size <= BufferSize
	if size == 0 || fitsInLastBuffer {
		return true, nil
	}

	memory := l.room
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

	l.out = append(l.out, buffer{Span: memory})
	n.taken++
	return true, nil
}

// send appends the record for m, for which makeRoom has succeeded.
func (n *network) send(m *program.Message, data []byte) {
	size := recordSize(m, len(data))
	if size == 0 {
		return
	}

	l := &n.links[m.Link]
	b := &l.out[len(l.out)-1]
	if b.records == 0 { // not in makeRoom, because the step may then still have to wait for a local peer
		n.filled++
		n.unposted++
	}
	b.records++
	if !n.pooled {
		l.room.Cut(size)
	}

	if m.First {
		b.length += copy(b.Bytes[b.length:], n.call.job.Fingerprint[:])
	}
	tracer := n.call.place.Tracer
	tracer.Begin(observe.Copying, 0, len(data))
	b.length += copy(b.Bytes[b.length:], data)
	tracer.End(observe.Copying, 0)
	tracer.BeginPeer(observe.Sending, uint64(l.rank), l.rank, len(data))
}

// flush posts the buffers that hold records, up to maxPosted per link.
func (n *network) flush() error {
	for i := 0; i < len(n.links) && n.unposted > 0; i++ {
		l := &n.links[i]
		for l.posted < min(len(l.out), maxPosted) && l.out[l.posted].records > 0 {
			b := &l.out[l.posted]
			req := n.request(uint64(i)<<linkShift|sendBit, &b.Span, b.length)
			if err := l.conn.PostSend(req); err != nil {
				return err
			}

			l.posted++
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

// postReceive posts the next receive of link i, if the call needs more data.
func (n *network) postReceive(i int) (err error) {
	l := &n.links[i]
	if l.expected == 0 {
		return nil
	}
	if n.pooled {
		if l.in, err = n.engine.pool.take(); err != nil {
			return err
		}
	}

	n.outstanding++
	return l.conn.PostRecv(n.request(uint64(i)<<linkShift, &l.in, len(l.in.Bytes)))
}

// receive returns the chunk of m, which has size bytes, if it has arrived.
func (n *network) receive(m *program.Message, size int) (data []byte, arrived bool, err error) {
	l := &n.links[m.Link]
	record := recordSize(m, size)
	if record == 0 {
		return nil, true, nil
	}

	tracer := n.call.place.Tracer
	if !l.timed {
		l.timed = true
		tracer.BeginPeer(observe.Receiving, uint64(l.rank), l.rank, size)
	}
	if len(l.unread) == 0 {
		return nil, false, nil
	}
	l.timed = false
	tracer.End(observe.Receiving, uint64(l.rank))

	// The fingerprint comes first, because it explains why anything else is wrong. That includes a peer that runs
	// the progress loop.
	j := n.call.job
	if m.First && len(l.unread) >= job.FingerprintSize {
		if err := checkFingerprint(j, l); err != nil {
			return nil, false, err
		}
	}
	if len(l.unread) < record || len(l.unread) > l.expected || l.tag != RecordsTag {
		return nil, false, n.protocolError(l, fmt.Sprintf("received %d bytes with tag %#x; want %d bytes of operation %d",
			len(l.unread), l.tag, record, j.Seq))
	}
	return l.unread[record-size : record], true, nil
}

// checkFingerprint compares the fingerprint with which the unread data of l begins.
func checkFingerprint(j *job.Job, l *link) error {
	theirs := (*[job.FingerprintSize]byte)(l.unread)
	if *theirs == j.Fingerprint || j.Check == nil {
		return nil
	}
	return j.Check(l.rank, j.Fingerprint[:], theirs[:])
}

// consume releases the record that receive has returned.
func (n *network) consume(m *program.Message, size int) error {
	l := &n.links[m.Link]
	record := recordSize(m, size)
	l.unread = l.unread[record:]
	l.expected -= record
	if record == 0 || len(l.unread) > 0 {
		return nil
	}

	if n.pooled {
		n.engine.pool.put(l.in)
	}
	return n.postReceive(m.Link)
}

func (n *network) complete(done *transport.Completion) error {
	if done.Err != nil {
		return done.Err
	}
	n.outstanding--

	l := &n.links[done.ID>>linkShift]
	switch {
	case done.ID&sendBit != 0:
		n.completeSend(l)
	case done.N == 0:
		return n.protocolError(l, "received an empty message")
	default:
		l.unread = l.in.Bytes[:done.N]
		l.tag = done.Tag
	}
	return nil
}

// completeSend frees the oldest buffer of l.
func (n *network) completeSend(l *link) {
	b := &l.out[0]
	for range b.records {
		n.call.place.Tracer.End(observe.Sending, uint64(l.rank))
	}
	if n.pooled {
		n.engine.pool.put(b.Span)
	}

	l.out = append(l.out[:0], l.out[1:]...)
	l.posted--
	n.taken--
	n.filled--
}

// receiver returns a rank to which a send has not completed, or -1.
func (n *network) receiver() int {
	for i := range n.links {
		if l := &n.links[i]; l.posted > 0 {
			return l.rank
		}
	}
	return -1
}

func (n *network) protocolError(l *link, text string) error {
	err := fmt.Errorf("%w: %s", transport.ErrProtocol, text)
	return &transport.OpError{Transport: n.engine.tr.Caps().Name, Op: "recv", Peer: l.rank, Err: err}
}
