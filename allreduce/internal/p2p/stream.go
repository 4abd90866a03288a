package p2p

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/transport"
)

// A message travels as a header with its type and length. Up to maxInline bytes of data are appended
// to the header, and longer data follows in fragments.
const (
	headerSize = 16
	maxInline  = 1 << 10
	slotSize   = headerSize + maxInline
	// depth is the maximum number of outstanding requests per stream.
	depth = 16
)

// Request IDs. The first two are also indexes of peer.streams.
const (
	sendID = iota
	recvID
	handshakeID
)

// An op is a message in a stream.
type op struct {
	Message
	transfer *Transfer // nil for the copy of a message to this rank
	next     *op
	route    *route // of the peer
	seq      uint64 // in its stream
	start    observe.Time

	bound buffers.Message // Data, once its first request is posted
}

func (o *op) describe() observe.Operation {
	name := observe.Recv
	if o.Send {
		name = observe.Send
	}
	return observe.Operation{Name: name, Seq: o.seq, Peer: o.Peer, Bytes: o.Data.Len(), Start: o.start}
}

func (o *op) inlineLen() int {
	if n := o.Data.Len(); n <= maxInline {
		return n
	}
	return 0
}

// A cursor is a position in the sequence of a stream's requests.
type cursor struct {
	requests, bounces uint32 // numbers so far
	inData            bool   // past the header of the current op
	off               int    // in its data
}

// advance moves past a request with n bytes of o's data, and reports whether it was the last of o.
func (c *cursor) advance(o *op, n int) (last bool) {
	if c.requests++; c.inData && o.bound.Region == nil {
		c.bounces++
	}
	c.off += n
	if c.inData = c.off < o.Data.Len(); !c.inData {
		c.off = 0
	}
	return !c.inData
}

// A stream is the queue of incomplete messages to or from one peer.
type stream struct {
	head, tail         *op
	unposted           *op // the first op with requests to post
	posted, completed  cursor
	submitted, retired uint64 // numbers of messages
	bounces            [bouncesPerStream]bounce
}

// A peer holds the connection to one rank and its two streams.
type peer struct {
	rank      int
	route     *route // nil only if the Engine has failed
	streams   [2]stream
	active    bool                    // in Engine.active
	conn      transport.Conn          // nil until connected
	ready     bool                    // the handshake has completed
	immediate transport.ImmediateConn // conn, if it is ready and supports that
	slots     []byte                  // for headers
	region    transport.MemoryRegion
}

func (p *peer) busy() bool { return p.streams[sendID].head != nil || p.streams[recvID].head != nil }

// awaited is like busy but ignores the buffered messages of this rank to itself.
func (p *peer) awaited() bool {
	o := p.streams[sendID].head
	return p.streams[recvID].head != nil || o != nil && o.transfer != nil
}

// slotOffset returns the offset in peer.slots of the header at c in stream id.
func slotOffset(id uint64, c *cursor) int { return (int(id)*depth + int(c.requests%depth)) * slotSize }

func (p *peer) close() (err error) {
	if p.region != nil {
		err = p.region.Close()
	}
	for i := range p.streams {
		for k := range bouncesPerStream {
			err = errors.Join(err, p.streams[i].bounces[k].Close())
		}
	}
	return err
}

// enqueue appends o to its stream, and connects to a new peer in the background.
func (e *Engine) enqueue(o *op) {
	p := e.peers[o.Peer]
	if p == nil {
		p = e.addPeer(o.Peer)
	}
	if o.route = p.route; o.route != nil {
		o.route.messages++
	}
	if !p.active {
		p.active, e.active = true, append(e.active, p)
	}
	s := &p.streams[recvID]
	if o.Send {
		s = &p.streams[sendID]
	}
	s.submitted++
	o.seq, o.start = s.submitted, observe.Now()
	e.cfg.Recorder.Started(o.transfer.ctx, o.describe())
	if s.head == nil {
		s.head = o
	} else {
		s.tail.next = o
	}
	s.tail = o
	if s.unposted == nil {
		s.unposted = o
	}
}

// Pending returns the oldest incomplete message of each stream, and whether a caller is waiting.
func (e *Engine) Pending() (operations []observe.Operation, blocked bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, p := range e.active {
		for i := range p.streams {
			if o := p.streams[i].head; o != nil && o.transfer != nil {
				operations = append(operations, o.describe())
			}
		}
	}
	return operations, e.polling && !e.background || len(e.waiters) > 0
}

func (e *Engine) addPeer(rank int) *peer {
	p := &peer{rank: rank}
	if e.err == nil {
		var err error
		p.route, err = e.routeTo(rank)
		e.setError(err)
	}
	e.peers[rank] = p
	if rank != e.cfg.Rank && e.err == nil {
		e.connecting.Go(func() {
			conn, err := e.cfg.Network.ConnectP2P(e.ctx, rank)
			e.mu.Lock()
			defer e.mu.Unlock()
			p.conn = conn
			e.setError(err)
			e.wakePoller()
		})
	}
	return p
}

// retire completes the oldest message of s with err.
func (e *Engine) retire(s *stream, err error) {
	o := s.head
	s.head = o.next
	if s.unposted == o {
		s.unposted = o.next
	}
	s.retired++
	if o.route != nil {
		o.route.domain.Release(&o.bound)
	}
	e.detach(o, err)
	*o = op{}
	e.freeOps.put(o)
}

// detach reports the outcome of o to its transfer, unless that has been done.
func (e *Engine) detach(o *op, err error) {
	if o.transfer == nil {
		return
	}
	if o.route != nil {
		o.route.messages--
	}
	e.cfg.Recorder.Ended(o.transfer.ctx, o.describe(), err)
	e.finish(o.transfer, err)
	o.transfer = nil
}

// post posts as many requests as possible.
func (e *Engine) post() (err error) {
	active := e.active[:0]
	for _, p := range e.active {
		if p.active = p.busy(); !p.active {
			continue
		}
		active = append(active, p)
		switch {
		case err != nil:
		case p.ready:
			if err = e.postStream(p, sendID); err == nil {
				err = e.postStream(p, recvID)
			}
		case p.rank == e.cfg.Rank:
			err = e.deliverLocally(p)
		case p.conn != nil && p.region == nil:
			err = e.handshake(p)
		}
	}
	e.active = active
	return err
}

// handshake sets up a new connection, which starts with an empty message from the dialer. Without it the
// acceptor could complete a send and leave, and its departure would cancel the dial.
func (e *Engine) handshake(p *peer) error {
	p.slots = make([]byte, len(p.streams)*depth*slotSize)
	region, err := p.route.tr.Register(mem.Bytes(p.slots))
	if err != nil {
		return err
	}
	p.region = region
	if e.cfg.Rank < p.rank {
		return p.conn.PostSend(transport.Request{ID: handshakeID})
	}
	return p.conn.PostRecv(transport.Request{ID: handshakeID})
}

func (e *Engine) postStream(p *peer, id uint64) (err error) {
	s := &p.streams[id]
	for at := &s.posted; s.unposted != nil && int(at.requests-s.completed.requests) < min(depth, p.route.caps.QueueDepth); {
		o := s.unposted
		n := o.dataLen(at)
		req := transport.Request{ID: id, Seq: at.requests, Len: n}
		switch {
		case !at.inData:
			req.Region, req.Off = p.region, slotOffset(id, at)
			req.Len, err = e.begin(o, p.slots[req.Off:])
		case o.bound.Region != nil:
			req.Region, req.Off = o.bound.Region, o.bound.Off+at.off
		case at.bounces-s.completed.bounces == bouncesPerStream:
			return nil
		default:
			req.Region, err = e.stage(o, &s.bounces[at.bounces%bouncesPerStream], o.Data.Slice(at.off, n))
		}
		switch {
		case err != nil:
		case o.Send:
			err = p.conn.PostSend(req)
		default:
			err = p.conn.PostRecv(req)
		}
		if err != nil {
			return err
		}
		if at.advance(o, n) {
			s.unposted = o.next
		}
	}
	return nil
}

// dataLen returns the number of bytes of o's data in the request at c.
func (o *op) dataLen(c *cursor) int {
	if c.inData {
		return min(o.route.fragmentSize, o.Data.Len()-c.off)
	}
	return o.inlineLen()
}

// begin prepares the first request of o, whose buffer is slot, and returns its length.
func (e *Engine) begin(o *op, slot []byte) (n int, err error) {
	if n = o.inlineLen(); n < o.Data.Len() {
		err = o.route.domain.Bind(&o.bound, o.Data)
	} else if o.Send {
		err = e.copyInline(o, slot[headerSize:][:n])
	}
	if !o.Send {
		return slotSize, err
	}
	o.putHeader(slot)
	return headerSize + n, err
}

func (m *Message) putHeader(b []byte) {
	binary.LittleEndian.PutUint64(b, uint64(m.Type))
	binary.LittleEndian.PutUint64(b[8:], uint64(m.Data.Len()))
}

func (e *Engine) complete(c *transport.Completion) error {
	if c.Err != nil {
		return c.Err
	}
	p := e.peers[c.Peer.Rank]
	if c.ID == handshakeID {
		p.ready = true
		p.immediate, _ = p.conn.(transport.ImmediateConn)
		return nil
	}
	s := &p.streams[c.ID]
	o := s.head
	n := o.dataLen(&s.completed)
	if !o.Send {
		if err := e.receive(p, c, n); err != nil {
			return err
		}
	}
	if s.completed.advance(o, n) {
		if err := p.route.domain.Check(&o.bound); err != nil {
			return err
		}
		e.retire(s, nil)
	}
	return nil
}

// receive validates a completed receive that should have n bytes of data, and delivers them.
func (e *Engine) receive(p *peer, c *transport.Completion, n int) error {
	s := &p.streams[recvID]
	o, at := s.head, &s.completed
	slot := p.slots[slotOffset(recvID, at):]
	switch err := e.checkReceived(p, &o.Message, c, slot, n); {
	case err != nil || n == 0 || o.bound.Region != nil:
		return err
	case at.inData:
		return e.copy(o, o.Data.Slice(at.off, n), s.bounces[at.bounces%bouncesPerStream].Region.Memory().Slice(0, n))
	}
	return e.copyInline(o, slot[headerSize:][:n])
}

// checkReceived returns an error unless c is the next request from p and has n bytes of m's data. If
// it is the first request of m, slot holds the header.
func (e *Engine) checkReceived(p *peer, m *Message, c *transport.Completion, slot []byte, n int) error {
	s := &p.streams[recvID]
	seq := s.completed.requests
	if !s.completed.inData {
		if n += headerSize; c.Seq == seq && c.N >= headerSize {
			if err := e.match(s, m, binary.LittleEndian.Uint64(slot), binary.LittleEndian.Uint64(slot[8:])); err != nil {
				return err
			}
		}
	}
	if c.Seq != seq || c.N != n {
		return &transport.OpError{Transport: p.route.caps.Name, Op: "recv", Peer: p.rank, Err: fmt.Errorf(
			"%w: received fragment %d of %d bytes, want fragment %d of %d bytes", transport.ErrProtocol, c.Seq, c.N, seq, n)}
	}
	return nil
}

// copyInline copies the data of a send to b, or b to the data of a receive.
func (e *Engine) copyInline(o *op, b []byte) error {
	switch onHost := o.Data.Device() == nil; {
	case onHost && o.Send:
		return safecopy.Copy(b, o.Data.Bytes())
	case onHost:
		return safecopy.Copy(o.Data.Bytes(), b)
	case o.Send:
		return e.copy(o, mem.Bytes(b), o.Data)
	}
	return e.copy(o, o.Data, mem.Bytes(b))
}

// match returns an error unless m, the oldest receive of s, has the given type and length.
func (e *Engine) match(s *stream, m *Message, datatype, bytes uint64) error {
	if datatype == uint64(m.Type) && bytes == uint64(m.Data.Len()) {
		return nil
	}
	encode := func(datatype, bytes uint64) []byte {
		b := make([]byte, wire.FingerprintSize)
		f := wire.Fingerprint{Collective: wire.P2P, Type: datatype, Bytes: bytes, Root: uint32(m.Peer), Seq: s.retired + 1}
		f.Put(b)
		return b
	}
	return e.cfg.Health.CheckFingerprint(m.Peer, encode(uint64(m.Type), uint64(m.Data.Len())), encode(datatype, bytes))
}

// deliverLocally matches the messages of this rank to itself. It buffers the unmatched blocking
// sends, whose callers could not go on to receive them.
func (e *Engine) deliverLocally(p *peer) error {
	sends, recvs := &p.streams[sendID], &p.streams[recvID]
	for sends.head != nil && recvs.head != nil {
		from, to := sends.head, recvs.head
		err := e.match(recvs, &to.Message, uint64(from.Type), uint64(from.Data.Len()))
		if a, b := from.Data.Device(), to.Data.Device(); err == nil && a != nil && b != nil && a != b {
			err = e.buffer(from)
		}
		if err == nil {
			err = e.copy(to, to.Data, from.Data)
		}
		if err != nil {
			return err
		}
		e.retire(sends, nil)
		e.retire(recvs, nil)
	}
	for ; sends.unposted != nil; sends.unposted = sends.unposted.next {
		if o := sends.unposted; o.transfer.blocking {
			if err := e.buffer(o); err != nil {
				return err
			}
			e.detach(o, nil)
		}
	}
	return nil
}

// buffer replaces the data of o with a copy in host memory.
func (e *Engine) buffer(o *op) error {
	src := o.Data
	o.Data = mem.Bytes(make([]byte, src.Len()))
	return e.copy(o, o.Data, src)
}
