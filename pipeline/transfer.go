package pipeline

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// P2POp is a message from one rank to another, outside of collectives.
type P2POp struct {
	Peer   int
	Send   bool // to Peer; else from it
	Buffer job.Buffer
	Len    int // bytes
	// Fingerprint says what it is, the same at both ends. It goes ahead of the bytes.
	Fingerprint [job.FingerprintSize]byte
}

// BatchHooks is how two ranks that are not connected find each other for a transfer, while both go on with others.
type BatchHooks struct {
	// WaitForPeer returns when peer wants to be connected with this rank, which wants it too. It runs beside the transfers.
	WaitForPeer func(ctx context.Context, peer int) error
	// Connect opens the connections to a peer for whom Await has returned. It leaves alone what is in flight on others.
	Connect Connector
	// Check judges the stamp of what comes in.
	Check func(t *P2POp, stamp []byte) error
}

// batch runs several at the same time. Those with the same peer and direction go one after the other, through a stream.
type batch struct {
	r              *Runner
	hooks          *BatchHooks
	streams        []*stream
	pages          []staging.Block // for the stamps of each stream
	messageSize    int             // bytes in a message
	slotsPerStream int             // slots of the host's that a stream may have
	ready          chan peerReady
	newPeers       []int // peers that were connected meanwhile
	completions    [pollBatch]transport.Completion
}

// peerReady says that a peer is ready to be connected, or why it never will be.
type peerReady struct {
	peer int
	err  error
}

// maxP2PMessage is the longest message in bytes that transfers are cut into. Many may run at the same time, each through slots of its own.
const maxP2PMessage = 128 << 10

// stream is what goes to a peer, or comes from it.
type stream struct {
	peer     int
	send     bool
	conn     transport.Conn // nil: there is none yet
	queue    []*P2POp       // not posted in full, oldest first
	off      int            // how much of the first is posted; -1: its stamp is not
	inFlight []p2pMessage   // posted, oldest first
	posted   int
	slots    int // of the flying
}

// p2pMessage is a posted message: a stamp or bytes of a transfer.
type p2pMessage struct {
	*P2POp
	off, n      int // off is -1 for a stamp
	slot        int16
	fingerprint []byte
}

// RunBatch runs ts, and returns when all are done. All ranks that they name run their ends.
func (r *Runner) RunBatch(ctx context.Context, ops []P2POp, hooks BatchHooks) error {
	if err := r.control.Aborted(); err != nil {
		return err
	}
	if err := r.devices.sync(ctx); err != nil {
		return err
	}
	x := &r.batch
	x.r, x.hooks, x.streams, x.newPeers, x.messageSize = r, &hooks, x.streams[:0], x.newPeers[:0], min(r.cfg.SubChunk, maxP2PMessage)
	longest := 0 // of the messages that need slots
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
		clear(x.streams) // which know the caller's memory
	}()
	if err := x.run(ctx); err != nil {
		return err
	}
	return r.reserve(x.newPeers)
}

// add queues a transfer.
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

// waitForPeers awaits the peers that are not connected, each for itself: one may be ready only when it has heard from another. The function that
// it returns ends that.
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

// connect connects with who is ready.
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

// blockedOn is a rank that has not done its part.
func (x *batch) blockedOn() int {
	for _, s := range x.streams {
		if len(s.inFlight) > 0 || s.conn == nil {
			return s.peer
		}
	}
	return -1
}

// post posts what it can of a stream, which is number i.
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

// complete takes account of a message.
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
			return unexpectedMessage(x.r.tr, c, fmt.Sprintf("%d bytes from %d on of a transfer", p.n, p.off))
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

// copy copies memory, some of which may be a device's, and returns when that is done.
func (d *devices) copy(ctx context.Context, dst, src mem.Memory) error {
	on := dst.Device()
	if on == nil {
		on = src.Device()
	}
	if on == nil {
		copy(dst.Bytes(), src.Bytes())
		return nil
	}
	dev, err := asReduceDevice(on)
	if err != nil {
		return err
	}
	c, err := d.queuesFor(dev)
	if err != nil {
		return err
	}
	if err := c.in.Copy(staging.NoID, dst, src); err != nil {
		return err
	}
	return c.in.Sync(ctx, &d.r.control)
}
