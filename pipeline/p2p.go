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
	// WaitForPeer blocks until the connections to peer are ready. It runs in its own goroutine while
	// other operations make progress.
	WaitForPeer func(ctx context.Context, peer int) error
	// Connect returns those connections after WaitForPeer. It must not disturb requests in
	// flight on other connections.
	Connect Connector
	// Check validates the fingerprint received for an operation.
	Check func(op *P2POp, fingerprint []byte) error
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
	b := &r.batch
	b.r, b.hooks, b.streams, b.newPeers = r, &hooks, b.streams[:0], b.newPeers[:0]
	b.messageSize = min(r.cfg.SubChunk, maxP2PMessage)
	longest := 0 // largest message that needs a slot
	for i := range ops {
		if staging.IsUnregistered(ops[i].Buffer.Region) {
			longest = max(longest, min(ops[i].Len, b.messageSize))
		}
		if err := b.add(&ops[i]); err != nil {
			return err
		}
	}
	if longest > 0 {
		size := slotSize(longest, b.messageSize)
		err := r.host.slots.Reset(size, min(r.cfg.Depth*len(b.streams), staging.MaxSlots(r.host.capacity, size)))
		if b.slotsPerStream = r.host.slots.Count() / len(b.streams); b.slotsPerStream == 0 {
			return err
		}
	}
	stop := b.waitForPeers(ctx)
	defer func() {
		stop()
		clear(b.streams) // drop references to the caller's memory
	}()
	if err := b.run(ctx); err != nil {
		return err
	}
	return r.reserve(b.newPeers)
}

// add appends op to its stream, creating the stream if necessary.
func (b *batch) add(op *P2POp) error {
	i := slices.IndexFunc(b.streams, func(s *stream) bool { return s.peer == op.Peer && s.send == op.Send })
	if i < 0 {
		i = len(b.streams)
		s := &stream{peer: op.Peer, send: op.Send, off: -1}
		if c := b.r.connections.in[op.Peer]; c != nil {
			s.conn = c.conns[0]
		}
		b.streams = append(b.streams, s)
		if i == len(b.pages) {
			page, err := b.r.connections.fingerprints.alloc(fingerprintPageSize)
			if err != nil {
				return err
			}
			b.pages = append(b.pages, page)
		}
	}
	b.streams[i].queue = append(b.streams[i].queue, op)
	return nil
}

// waitForPeers waits for each unconnected peer in a separate goroutine, because one peer may become
// ready only after communicating with another. The returned function stops the goroutines.
func (b *batch) waitForPeers(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	b.ready = make(chan peerReady, len(b.streams))
	for i, s := range b.streams {
		if s.conn != nil || slices.ContainsFunc(b.streams[:i], func(o *stream) bool { return o.peer == s.peer }) {
			continue
		}
		wg.Go(func() {
			b.ready <- peerReady{s.peer, b.hooks.WaitForPeer(ctx, s.peer)}
			b.r.tr.Wake()
		})
	}
	return func() { cancel(); wg.Wait() }
}

// connect connects to the peers that have become ready.
func (b *batch) connect(ctx context.Context) error {
	for {
		select {
		case ready := <-b.ready:
			if ready.err != nil {
				return b.r.control.CauseOr(ctx, ready.err)
			}
			newPeers, err := b.r.connections.open(ctx, &b.r.control, []int{ready.peer}, b.hooks.Connect)
			if err != nil {
				return err
			}
			b.newPeers = append(b.newPeers, newPeers...)
			for _, s := range b.streams {
				if s.peer == ready.peer {
					s.conn = b.r.connections.in[ready.peer].conns[0]
				}
			}
		default:
			return nil
		}
	}
}

func (b *batch) close() error {
	var errs []error
	for i := range b.pages {
		errs = append(errs, b.pages[i].Close())
	}
	return errors.Join(errs...)
}

func (b *batch) run(ctx context.Context) error {
	for {
		if err := b.connect(ctx); err != nil {
			return err
		}
		busy := false
		for i, s := range b.streams {
			if s.conn != nil {
				if err := b.post(ctx, i, s); err != nil {
					return err
				}
			}
			busy = busy || len(s.queue)+len(s.inFlight) > 0
		}
		if !busy {
			b.r.control.SetWaitingFor(-1)
			return nil
		}
		n, err := b.r.tr.Poll(b.completions[:])
		if err != nil {
			return err
		}
		for i := range b.completions[:n] {
			if err := b.complete(ctx, &b.completions[i]); err != nil {
				return err
			}
		}
		if n > 0 {
			continue
		}
		if err := b.r.control.Err(ctx); err != nil {
			return err
		}
		b.r.control.SetWaitingFor(b.blockedOn())
		if err := b.r.tr.Wait(ctx); err != nil {
			return b.r.control.CauseOr(ctx, err)
		}
	}
}

// blockedOn returns a peer that is unconnected or has messages in flight, or -1.
func (b *batch) blockedOn() int {
	for _, s := range b.streams {
		if len(s.inFlight) > 0 || s.conn == nil {
			return s.peer
		}
	}
	return -1
}

// post posts as many messages as possible for s, the ith stream.
func (b *batch) post(ctx context.Context, i int, s *stream) error {
	slots := &b.r.host.slots
	for len(s.queue) > 0 && len(s.inFlight) < b.r.cfg.Depth {
		op := s.queue[0]
		msg := p2pMessage{P2POp: op, off: s.off, slot: -1}
		req := transport.Request{ID: uint64(i), Tag: fingerprintTag}
		if s.off < 0 {
			at := s.posted % fingerprintsPerPage * job.FingerprintSize
			msg.n, msg.fingerprint = job.FingerprintSize, b.pages[i].Bytes()[at:][:job.FingerprintSize]
			if op.Send {
				copy(msg.fingerprint, op.Fingerprint[:])
			}
			req.Region, req.Off = b.pages[i].Region, at
		} else {
			msg.n, req.Tag = min(b.messageSize, op.Len-s.off), subChunkTag(0, 0, s.off/b.messageSize)
			req.Region, req.Off = op.Buffer.Region, op.Buffer.Off+s.off
			if staging.IsUnregistered(op.Buffer.Region) {
				if s.slots == b.slotsPerStream {
					return nil
				}
				msg.slot, _ = slots.Take()
				req.Region, req.Off = slots.At(msg.slot)
				if op.Send {
					if err := b.r.devices.copy(ctx, slots.Memory(msg.slot, msg.n), op.Buffer.Memory(msg.off, msg.n)); err != nil {
						return err
					}
				}
			}
		}
		req.Len = msg.n
		post := s.conn.PostRecv
		if op.Send {
			post = s.conn.PostSend
		}
		if err := post(req); err != nil {
			if msg.slot >= 0 {
				slots.Put(msg.slot)
			}
			if errors.Is(err, transport.ErrQueueFull) {
				return nil
			}
			return err
		}
		if msg.slot >= 0 {
			s.slots++
		}
		s.inFlight = append(s.inFlight, msg)
		s.posted++
		if s.off = max(0, s.off) + msg.n; msg.off < 0 {
			s.off = 0
		}
		if s.off >= op.Len {
			s.queue, s.off = s.queue[1:], -1
		}
	}
	return nil
}

// complete handles a completion and validates a received message.
func (b *batch) complete(ctx context.Context, c *transport.Completion) error {
	if c.Err != nil {
		return c.Err
	}
	s := b.streams[c.ID]
	msg := s.inFlight[0]
	s.inFlight = append(s.inFlight[:0], s.inFlight[1:]...)
	if !msg.Send {
		if msg.off < 0 && c.N == job.FingerprintSize && c.Tag == fingerprintTag {
			return b.hooks.Check(msg.P2POp, msg.fingerprint)
		}
		if tag := subChunkTag(0, 0, msg.off/b.messageSize); msg.off < 0 || c.N != msg.n || c.Tag != tag {
			return unexpectedMessage(b.r.tr, c, fmt.Sprintf("%d bytes at offset %d of a point-to-point operation", msg.n, msg.off))
		}
		if msg.slot >= 0 {
			if err := b.r.devices.copy(ctx, msg.Buffer.Memory(msg.off, msg.n), b.r.host.slots.Memory(msg.slot, msg.n)); err != nil {
				return err
			}
		}
	}
	if msg.slot >= 0 {
		s.slots--
		b.r.host.slots.Put(msg.slot)
	}
	return nil
}
