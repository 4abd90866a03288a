package pipeline

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/transport"
)

// A P2POp is a point-to-point send or receive.
type P2POp struct {
	Peer   int
	Send   bool // false for a receive
	Buffer job.Buffer
	Len    int // bytes
	// Fingerprint describes the operation and must match at both ends. It is sent before the data.
	Fingerprint [job.FingerprintSize]byte
}

// BatchHooks lets [Runner.RunBatch] connect to new peers and validate messages.
type BatchHooks struct {
	// WaitForPeer blocks until peer is also ready to connect. It runs in its own goroutine while
	// other operations make progress.
	WaitForPeer func(ctx context.Context, peer int) error
	// Connect connects to a peer after WaitForPeer has returned. It must not disturb requests in
	// flight on other connections.
	Connect Connector
	// Check validates the fingerprint received for an operation.
	Check func(t *P2POp, fingerprint []byte) error
}

// batch runs point-to-point operations concurrently. Operations with the same peer and direction
// form a stream and run in order.
type batch struct {
	r              *Runner
	hooks          *BatchHooks
	streams        []*stream
	pages          []staging.Block // fingerprint buffers, one page per stream
	messageSize    int             // maximum, in bytes
	slotsPerStream int
	ready          chan peerReady
	newPeers       []int // peers connected during this batch
	completions    [pollBatch]transport.Completion
}

// peerReady is the result of BatchHooks.WaitForPeer.
type peerReady struct {
	peer int
	err  error
}

// maxP2PMessage is the maximum point-to-point message size in bytes. It is small because every
// concurrent stream needs its own slots.
const maxP2PMessage = 128 << 10

// A stream is the sequence of operations to or from one peer.
type stream struct {
	peer     int
	send     bool
	conn     transport.Conn // nil until connected
	queue    []*P2POp       // not yet fully posted, oldest first
	off      int            // bytes of queue[0] posted, or -1 before its fingerprint
	inFlight []p2pMessage   // oldest first
	posted   int
	slots    int // slots held by inFlight
}

// A p2pMessage is a posted fingerprint or data fragment.
type p2pMessage struct {
	*P2POp
	off, n      int // off is -1 for a fingerprint
	slot        int16
	fingerprint []byte
}

// RunBatch runs ops concurrently and returns when all have completed. Each peer must run the
// matching operations. Errors require the same cleanup as those of [Runner.Run].
func (r *Runner) RunBatch(ctx context.Context, ops []P2POp, hooks BatchHooks) error {
	if err := r.control.Aborted(); err != nil {
		return err
	}
	if err := r.devices.sync(ctx); err != nil {
		return err
	}
	x := &r.batch
	x.r, x.hooks, x.streams, x.newPeers, x.messageSize = r, &hooks, x.streams[:0], x.newPeers[:0], min(r.cfg.SubChunk, maxP2PMessage)
	longest := 0 // largest message that needs a slot
	for i := range ops {
		if staging.IsUnregistered(ops[i].Buffer.Region) {
			longest = max(longest, min(ops[i].Len, x.messageSize))
		}
		if err := x.add(&ops[i]); err != nil {
			return err
		}
	}
	if longest > 0 {
		size := slotSize(longest, x.messageSize)
		err := r.host.slots.Reset(size, min(r.cfg.Depth*len(x.streams), staging.MaxSlots(r.host.capacity, size)))
		if x.slotsPerStream = r.host.slots.Count() / len(x.streams); x.slotsPerStream == 0 {
			return err
		}
	}
	end := x.waitForPeers(ctx)
	defer func() {
		end()
		clear(x.streams) // drop references to the caller's memory
	}()
	if err := x.run(ctx); err != nil {
		return err
	}
	return r.reserve(x.newPeers)
}

// add appends t to its stream, creating the stream if necessary.
func (x *batch) add(t *P2POp) error {
	i := slices.IndexFunc(x.streams, func(s *stream) bool { return s.peer == t.Peer && s.send == t.Send })
	if i < 0 {
		i = len(x.streams)
		s := &stream{peer: t.Peer, send: t.Send, off: -1}
		if c := x.r.connections.in[t.Peer]; c != nil {
			s.conn = c.conns[0]
		}
		x.streams = append(x.streams, s)
		if i == len(x.pages) {
			page, err := x.r.host.allocBounce(fingerprintPageSize)
			if err != nil {
				return err
			}
			x.pages = append(x.pages, page)
		}
	}
	x.streams[i].queue = append(x.streams[i].queue, t)
	return nil
}

// waitForPeers waits for each unconnected peer in a separate goroutine, because one peer may become
// ready only after communicating with another. The returned function stops the goroutines.
func (x *batch) waitForPeers(ctx context.Context) (end func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	x.ready = make(chan peerReady, len(x.streams))
	for i, s := range x.streams {
		if s.conn != nil || slices.ContainsFunc(x.streams[:i], func(o *stream) bool { return o.peer == s.peer }) {
			continue
		}
		wg.Go(func() {
			x.ready <- peerReady{s.peer, x.hooks.WaitForPeer(ctx, s.peer)}
			x.r.tr.Wake()
		})
	}
	return func() { cancel(); wg.Wait() }
}

// connect connects to the peers that have become ready.
func (x *batch) connect(ctx context.Context) error {
	for {
		select {
		case a := <-x.ready:
			if a.err != nil {
				return x.r.control.CauseOr(ctx, a.err)
			}
			newPeers, err := x.r.connections.open(ctx, &x.r.control, []int{a.peer}, x.hooks.Connect)
			if err != nil {
				return err
			}
			x.newPeers = append(x.newPeers, newPeers...)
			for _, s := range x.streams {
				if s.peer == a.peer {
					s.conn = x.r.connections.in[a.peer].conns[0]
				}
			}
		default:
			return nil
		}
	}
}

func (x *batch) close() error {
	var errs []error
	for i := range x.pages {
		errs = append(errs, x.pages[i].Close())
	}
	return errors.Join(errs...)
}

func (x *batch) run(ctx context.Context) error {
	for {
		if err := x.connect(ctx); err != nil {
			return err
		}
		busy := false
		for i, s := range x.streams {
			if s.conn != nil {
				if err := x.post(ctx, i, s); err != nil {
					return err
				}
			}
			busy = busy || len(s.queue)+len(s.inFlight) > 0
		}
		if !busy {
			x.r.control.SetWaitingFor(-1)
			return nil
		}
		n, err := x.r.tr.Poll(x.completions[:])
		if err != nil {
			return err
		}
		for i := range x.completions[:n] {
			if err := x.complete(ctx, &x.completions[i]); err != nil {
				return err
			}
		}
		if n > 0 {
			continue
		}
		if err := x.r.control.Err(ctx); err != nil {
			return err
		}
		x.r.control.SetWaitingFor(x.blockedOn())
		if err := x.r.tr.Wait(ctx); err != nil {
			return x.r.control.CauseOr(ctx, err)
		}
	}
}

// blockedOn returns a peer that is unconnected or has messages in flight, or -1.
func (x *batch) blockedOn() int {
	for _, s := range x.streams {
		if len(s.inFlight) > 0 || s.conn == nil {
			return s.peer
		}
	}
	return -1
}

// post posts as many messages as possible for s, the ith stream.
func (x *batch) post(ctx context.Context, i int, s *stream) error {
	slots := &x.r.host.slots
	for len(s.queue) > 0 && len(s.inFlight) < x.r.cfg.Depth {
		t := s.queue[0]
		p := p2pMessage{P2POp: t, off: s.off, slot: -1}
		req := transport.Request{ID: uint64(i), Tag: fingerprintTag}
		if s.off < 0 {
			at := s.posted % fingerprintsPerPage * job.FingerprintSize
			p.n, p.fingerprint = job.FingerprintSize, x.pages[i].Bytes()[at:][:job.FingerprintSize]
			if t.Send {
				copy(p.fingerprint, t.Fingerprint[:])
			}
			req.Region, req.Off = x.pages[i].Region, at
		} else {
			p.n, req.Tag = min(x.messageSize, t.Len-s.off), subChunkTag(0, 0, s.off/x.messageSize)
			req.Region, req.Off = t.Buffer.Region, t.Buffer.Off+s.off
			if staging.IsUnregistered(t.Buffer.Region) {
				if s.slots == x.slotsPerStream {
					return nil
				}
				p.slot, _ = slots.Take()
				req.Region, req.Off = slots.At(p.slot)
				if t.Send {
					if err := x.r.devices.copy(ctx, slots.Memory(p.slot, p.n), t.Buffer.Memory(p.off, p.n)); err != nil {
						return err
					}
				}
			}
		}
		req.Len = p.n
		post := s.conn.PostRecv
		if t.Send {
			post = s.conn.PostSend
		}
		if err := post(req); err != nil {
			if p.slot >= 0 {
				slots.Put(p.slot)
			}
			if errors.Is(err, transport.ErrQueueFull) {
				return nil
			}
			return err
		}
		if p.slot >= 0 {
			s.slots++
		}
		s.inFlight = append(s.inFlight, p)
		s.posted++
		if s.off = max(0, s.off) + p.n; p.off < 0 {
			s.off = 0
		}
		if s.off >= t.Len {
			s.queue, s.off = s.queue[1:], -1
		}
	}
	return nil
}

// complete handles a completion and validates a received message.
func (x *batch) complete(ctx context.Context, c *transport.Completion) error {
	if c.Err != nil {
		return c.Err
	}
	s := x.streams[c.ID]
	p := s.inFlight[0]
	s.inFlight = append(s.inFlight[:0], s.inFlight[1:]...)
	if !p.Send {
		if p.off < 0 && c.N == job.FingerprintSize && c.Tag == fingerprintTag {
			return x.hooks.Check(p.P2POp, p.fingerprint)
		}
		if tag := subChunkTag(0, 0, p.off/x.messageSize); p.off < 0 || c.N != p.n || c.Tag != tag {
			return unexpectedMessage(x.r.tr, c, fmt.Sprintf("%d bytes at offset %d of a point-to-point operation", p.n, p.off))
		}
		if p.slot >= 0 {
			if err := x.r.devices.copy(ctx, p.Buffer.Memory(p.off, p.n), x.r.host.slots.Memory(p.slot, p.n)); err != nil {
				return err
			}
		}
	}
	if p.slot >= 0 {
		s.slots--
		x.r.host.slots.Put(p.slot)
	}
	return nil
}
