package steps

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/transport"
)

// The messages to a remote peer form a stream of records. A record is a chunk, preceded by the fingerprint if it
// is the call's first on that connection. It has no length, because the receiver knows what to expect once the
// fingerprint has matched. A buffer holds as many whole records as fit, from any number of calls, and is one
// message of the transport:
//
//	| fingerprint 7 | chunk | chunk | fingerprint 8 | chunk | fingerprint 9 | chunk |

// BufferSize is the size in bytes of a buffer.
const BufferSize = 2 * program.MaxSmall

// maxSending limits the buffers for sends. Only a rank that serves a larger host in a Bruck allgather reaches it,
// and the ranks of that host can receive meanwhile.
const maxSending = 96

// MaxBuffers is the number of buffers that an Engine needs at most, if its calls have no more remote peers than a
// full mesh.
const MaxBuffers = maxSending + program.MaxMeshRanks

// The tags of the messages that can start a collective on a connection.
const (
	// FingerprintTag marks a message of the progress loop, which contains only a fingerprint.
	FingerprintTag = 1
	// RecordsTag marks a buffer of records.
	RecordsTag = 2
)

// network carries the messages of steps to the ranks that do not share memory with this one.
type network struct {
	tr      transport.Transport
	alloc   staging.Allocator
	control *job.Control

	links   []*link // by rank; nil if not connected
	filling []*link // those with buffers that have not been posted
	buffers []*buffer
	free    []*buffer

	outstanding int // requests that have been posted and have not completed
	sending     int // buffers that have been taken for sends and are not free again
	unsent      int // those that hold records
	completions [16]transport.Completion
}

// A link is the state of one connection.
type link struct {
	rank int
	conn transport.Conn

	out     []*buffer // not posted yet, oldest first
	sending int       // those and the ones that have been posted

	in       *buffer // posted or being read; nil if there is none
	unread   []byte  // of in
	expected int     // bytes of records that the calls in flight have yet to consume
	timed    bool    // the next record has an open span
}

// A buffer is free, or belongs to a link.
type buffer struct {
	staging.Block
	bytes []byte
	id    uint64 // index in network.buffers

	link   *link
	owner  *call // of the first record to send, or nil
	length int   // of the records to send
	spans  int   // open ones, for those records
	tag    uint32
}

// AddPeer makes conn the connection to a rank that is not local. The Engine uses it only while a call is in
// flight, and then leaves no request behind.
func (e *Engine) AddPeer(rank int, conn transport.Conn) {
	n := &e.network
	for len(n.links) <= rank {
		n.links = append(n.links, nil)
	}
	n.links[rank] = &link{rank: rank, conn: conn}
}

// IsConnected reports whether AddPeer has been called for all ranks in RemotePeers(j).
func (e *Engine) IsConnected(j *job.Job) bool {
	if j.Method.WithinHost {
		return true
	}

	links := e.network.links
	for _, rank := range j.Program.Sequence.Peers {
		hasLink := rank < len(links) && links[rank] != nil
		if !hasLink && e.node.Lane(rank, 0) == nil {
			return false
		}
	}
	return true
}

// RemotePeers returns the ranks to which j needs connections.
func (e *Engine) RemotePeers(j *job.Job) []int {
	isLocal := func(rank int) bool { return e.node.Lane(rank, 0) != nil }
	return slices.DeleteFunc(slices.Clone(j.Program.Sequence.Peers), isLocal)
}

// CheckUnread returns an error if one of peers has sent a record that no call has read. The progress loop is about
// to run j, and would not see that the peer has made a small call instead.
func (e *Engine) CheckUnread(j *job.Job, peers []int) error {
	for _, rank := range peers {
		if l := e.network.links[rank]; len(l.unread) >= job.FingerprintSize {
			return checkFingerprint(j, l)
		}
	}
	return nil
}

// Reserve allocates buffers until there are so many. Later calls then need to register no memory.
func (e *Engine) Reserve(buffers int) error {
	n := &e.network
	for len(n.buffers) < buffers {
		if err := n.grow(); err != nil {
			return err
		}
	}
	return nil
}

// grow adds a free buffer.
func (n *network) grow() error {
	block, err := n.alloc(BufferSize)
	if err != nil {
		return err
	}

	b := &buffer{Block: block, bytes: block.Bytes()[:BufferSize], id: uint64(len(n.buffers))}
	n.buffers = append(n.buffers, b)
	n.free = append(n.free, b)
	return nil
}

// take returns a buffer for l.
func (n *network) take(l *link) (*buffer, error) {
	if len(n.free) == 0 {
		if err := n.grow(); err != nil {
			return nil, err
		}
	}

	last := len(n.free) - 1 // the one that is most likely to be in the cache
	b := n.free[last]
	n.free = n.free[:last]
	b.link = l
	return b, nil
}

func (n *network) close() error {
	var errs []error
	for _, b := range n.buffers {
		errs = append(errs, b.Close())
	}
	return errors.Join(errs...)
}

// recordSize returns the size in bytes of the record for m, whose chunk has the given size.
func recordSize(m *program.Message, size int) int {
	if m.First {
		return job.FingerprintSize + size
	}
	return size
}

// makeRoom reports whether send can append m, whose chunk has size bytes.
func (n *network) makeRoom(c *call, m *program.Message, size int) (ok bool, err error) {
	l := n.links[m.Peer]
	size = recordSize(m, size)
	if size == 0 {
		return true, nil
	}
	fitsInLastBuffer := len(l.out) > 0 && l.out[len(l.out)-1].length+size <= BufferSize
	if fitsInLastBuffer {
		return true, nil
	}

	// A send may not complete before its receiver has begun the call, so the oldest call must never wait for the
	// buffers of later ones. Those get one per link, which the oldest has finished using, and a third of all.
	mayTake := n.sending < maxSending
	if !c.isOldest {
		mayTake = l.sending == 0 && n.sending < maxSending/3
	}
	if !mayTake {
		return false, nil
	}

	b, err := n.take(l)
	if err != nil { // the memory is exhausted
		bufferWillBeFree := n.unsent > 0 || !c.isOldest
		if bufferWillBeFree {
			return false, nil
		}
		return false, err
	}

	b.length = 0
	l.sending++
	n.sending++
	if len(l.out) == 0 {
		n.filling = append(n.filling, l)
	}
	l.out = append(l.out, b)
	return true, nil
}

// send appends the record for m, for which makeRoom has succeeded.
func (n *network) send(c *call, m *program.Message, data []byte) {
	if recordSize(m, len(data)) == 0 {
		return
	}
	l := n.links[m.Peer]
	b := l.out[len(l.out)-1]
	if b.length == 0 { // not in makeRoom, because the step may then still have to wait for a local peer
		b.owner = c
		c.unsent++
		n.unsent++
	}
	if m.First {
		b.length += copy(b.bytes[b.length:], c.job.Fingerprint[:])
	}

	c.tracer.Begin(observe.Copying, 0, len(data))
	b.length += copy(b.bytes[b.length:], data)
	c.tracer.End(observe.Copying, 0)

	if c.alone { // a span belongs to the running collective
		c.tracer.BeginPeer(observe.Sending, b.id, l.rank, len(data))
		b.spans++
	}
}

// flush posts the buffers that hold records, as far as the connections accept them.
func (n *network) flush() error {
	if len(n.filling) == 0 {
		return nil
	}

	stillFilling := n.filling[:0]
	for _, l := range n.filling {
		if err := n.post(l); err != nil {
			return err
		}
		if len(l.out) > 0 {
			stillFilling = append(stillFilling, l)
		}
	}
	n.filling = stillFilling
	return nil
}

// post is flush for one link.
func (n *network) post(l *link) error {
	posted := 0
	for _, b := range l.out {
		if b.length == 0 { // its step is waiting for room elsewhere
			break
		}

		err := l.conn.PostSend(transport.Request{Region: b.Region, Len: b.length, Seq: b.owner.job.Seq, Tag: RecordsTag, ID: b.id})
		if err != nil && errors.Is(err, transport.ErrQueueFull) {
			break
		}
		if err != nil {
			return err
		}
		posted++
	}

	l.out = slices.Delete(l.out, 0, posted)
	n.outstanding += posted
	return nil
}

// expectMessages prepares to receive the messages that c needs from remote peers.
func (e *Engine) expectMessages(c *call) error {
	for _, m := range c.sequence.Receives {
		if e.node.Lane(m.Peer, 0) != nil {
			continue
		}

		l := e.network.links[m.Peer]
		l.expected += recordSize(m, c.job.Chunks[m.Chunk].Len)
		if err := e.network.postReceive(l); err != nil {
			return err
		}
	}
	return nil
}

// postReceive posts a receive on l, unless it has a buffer or no call needs more data. A receive that nothing
// needs would take the first message of the progress loop.
func (n *network) postReceive(l *link) (err error) {
	if l.in != nil || l.expected == 0 {
		return nil
	}
	if l.in, err = n.take(l); err != nil {
		return err
	}

	n.outstanding++
	return l.conn.PostRecv(transport.Request{Region: l.in.Region, Len: BufferSize, ID: l.in.id})
}

// receive returns the chunk of m, which has size bytes, if it has arrived.
func (n *network) receive(c *call, m *program.Message, size int) (data []byte, arrived bool, err error) {
	l := n.links[m.Peer]
	record := recordSize(m, size)
	if record == 0 {
		return nil, true, nil
	}

	if c.alone && !l.timed {
		l.timed = true
		n.control.Log.Tracer.BeginPeer(observe.Receiving, uint64(l.rank), l.rank, size)
	}
	if len(l.unread) == 0 {
		return nil, false, nil
	}
	if l.timed {
		l.timed = false
		n.control.Log.Tracer.End(observe.Receiving, uint64(l.rank))
	}

	// The fingerprint comes first, because it explains why anything else is wrong. That includes a peer that runs
	// the progress loop.
	if m.First && len(l.unread) >= job.FingerprintSize {
		if err := checkFingerprint(c.job, l); err != nil {
			return nil, false, err
		}
	}
	if len(l.unread) < record || l.in.tag != RecordsTag {
		return nil, false, n.protocolError(l, fmt.Sprintf("received %d bytes with tag %#x; want %d bytes of operation %d",
			len(l.unread), l.in.tag, record, c.job.Seq))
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
	l := n.links[m.Peer]
	record := recordSize(m, size)
	l.unread = l.unread[record:]
	l.expected -= record
	if record == 0 || len(l.unread) > 0 {
		return nil
	}

	n.free = append(n.free, l.in)
	l.in = nil
	return n.postReceive(l)
}

// poll handles the available completions and returns their number.
func (n *network) poll() (int, error) {
	completed, err := n.tr.Poll(n.completions[:])
	if err != nil {
		return 0, err
	}

	for i := range n.completions[:completed] {
		if err := n.complete(&n.completions[i]); err != nil {
			return 0, err
		}
	}
	if completed > 0 {
		n.control.Log.SetWaitingFor(-1)
	}
	return completed, n.flush() // a connection may have room again
}

func (n *network) complete(done *transport.Completion) error {
	if done.Err != nil {
		return done.Err
	}
	n.outstanding--

	b := n.buffers[done.ID]
	if b.owner == nil {
		if done.N == 0 {
			return n.protocolError(b.link, "received an empty message")
		}
		b.link.unread = b.bytes[:done.N]
		b.tag = done.Tag
		return nil
	}

	for ; b.spans > 0; b.spans-- {
		n.control.Log.Tracer.End(observe.Sending, b.id)
	}
	b.owner.unsent--
	b.owner = nil
	b.link.sending--
	n.sending--
	n.unsent--
	n.free = append(n.free, b)
	return nil
}

// wait blocks until the transport may have a completion. peer is the rank that the caller needs, or -1.
func (n *network) wait(ctx context.Context, peer int) error {
	if err := n.control.Err(ctx); err != nil {
		return err
	}

	if peer < 0 {
		peer = n.receiver()
	}
	n.control.Log.SetWaitingFor(peer)
	if err := n.tr.Wait(ctx); err != nil {
		return n.control.CauseOr(ctx, err)
	}
	return nil
}

// receiver returns a rank to which a send has not completed, or -1.
func (n *network) receiver() int {
	for _, b := range n.buffers {
		if b.owner != nil {
			return b.link.rank
		}
	}
	return -1
}

func (n *network) protocolError(l *link, text string) error {
	err := fmt.Errorf("%w: %s", transport.ErrProtocol, text)
	return &transport.OpError{Transport: n.tr.Caps().Name, Op: "recv", Peer: l.rank, Err: err}
}
