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

// Transfer is a message from one rank to another, outside of collectives.
type Transfer struct {
	Peer   int
	Out    bool // to Peer; else from it
	Buffer job.Buffer
	Len    int // bytes
	// Stamp says what it is, the same at both ends. It goes ahead of the bytes.
	Stamp [job.StampSize]byte
}

// Meeting is how two ranks that are not connected find each other for a transfer, while both go on with others.
type Meeting struct {
	// Await returns when peer wants to be connected with this rank, which wants it too. It runs beside the transfers.
	Await func(ctx context.Context, peer int) error
	// Connect opens the connections to a peer for whom Await has returned. It leaves alone what is in flight on others.
	Connect Connector
	// Check judges the stamp of what comes in.
	Check func(t *Transfer, stamp []byte) error
}

// transfers runs several at the same time. Those with the same peer and direction go one after the other, through a stream.
type transfers struct {
	r       *Runner
	meeting *Meeting
	streams []*stream
	pages   []staging.Block // for the stamps of each stream
	unit    int             // bytes in a message
	share   int             // slots of the host's that a stream may have
	ready   chan arrival
	met     []int // peers that were connected meanwhile
	comps   [maxReaped]transport.Completion
}

// arrival says that a peer is ready to be connected, or why it never will be.
type arrival struct {
	peer int
	err  error
}

// maxTransferUnit is the longest message in bytes that transfers are cut into. Many may run at the same time, each through slots of its own.
const maxTransferUnit = 128 << 10

// stream is what goes to a peer, or comes from it.
type stream struct {
	peer   int
	out    bool
	conn   transport.Conn // nil: there is none yet
	queue  []*Transfer    // not posted in full, oldest first
	off    int            // how much of the first is posted; -1: its stamp is not
	flying []part         // posted, oldest first
	posted int
	slots  int // of the flying
}

// part is a posted message: a stamp or bytes of a transfer.
type part struct {
	*Transfer
	off, n int // off is -1 for a stamp
	slot   int16
	stamp  []byte
}

// Exchange runs ts, and returns when all are done. All ranks that they name run their ends.
func (r *Runner) Exchange(ctx context.Context, ts []Transfer, m Meeting) error {
	if err := r.stop.Raised(); err != nil {
		return err
	}
	if err := r.devices.settle(ctx); err != nil {
		return err
	}
	x := &r.transfers
	x.r, x.meeting, x.streams, x.met, x.unit = r, &m, x.streams[:0], x.met[:0], min(r.cfg.SubChunk, maxTransferUnit)
	longest := 0 // of the messages that need slots
	for i := range ts {
		if staging.IsLoose(ts[i].Buffer.Region) {
			longest = max(longest, min(ts[i].Len, x.unit))
		}
		if err := x.add(&ts[i]); err != nil {
			return err
		}
	}
	if longest > 0 {
		size := slotFor(longest, x.unit)
		err := r.host.slots.Cut(size, min(r.cfg.Depth*len(x.streams), staging.Fitting(r.host.room, size)))
		if x.share = r.host.slots.Count() / len(x.streams); x.share == 0 {
			return err
		}
	}
	end := x.meet(ctx)
	defer func() {
		end()
		clear(x.streams) // which know the caller's memory
	}()
	if err := x.run(ctx); err != nil {
		return err
	}
	return r.reserve(x.met)
}

// add queues a transfer.
func (x *transfers) add(t *Transfer) error {
	i := slices.IndexFunc(x.streams, func(s *stream) bool { return s.peer == t.Peer && s.out == t.Out })
	if i < 0 {
		i = len(x.streams)
		s := &stream{peer: t.Peer, out: t.Out, off: -1}
		if c := x.r.links.in[t.Peer]; c != nil {
			s.conn = c.conns[0]
		}
		x.streams = append(x.streams, s)
		if i == len(x.pages) {
			page, err := x.r.host.newBounce(stampPage)
			if err != nil {
				return err
			}
			x.pages = append(x.pages, page)
		}
	}
	x.streams[i].queue = append(x.streams[i].queue, t)
	return nil
}

// meet awaits the peers that are not connected, each for itself: one may be ready only when it has heard from another. The function that
// it returns ends that.
func (x *transfers) meet(ctx context.Context) (end func()) {
	ctx, cancel := context.WithCancel(ctx)
	var awaiting sync.WaitGroup
	x.ready = make(chan arrival, len(x.streams))
	for i, s := range x.streams {
		if s.conn != nil || slices.ContainsFunc(x.streams[:i], func(o *stream) bool { return o.peer == s.peer }) {
			continue
		}
		awaiting.Go(func() {
			x.ready <- arrival{s.peer, x.meeting.Await(ctx, s.peer)}
			x.r.tr.Wake()
		})
	}
	return func() { cancel(); awaiting.Wait() }
}

// connect connects with who is ready.
func (x *transfers) connect(ctx context.Context) error {
	for {
		select {
		case a := <-x.ready:
			if a.err != nil {
				return x.r.stop.Because(ctx, a.err)
			}
			met, err := x.r.links.open(ctx, &x.r.stop, []int{a.peer}, x.meeting.Connect)
			if err != nil {
				return err
			}
			x.met = append(x.met, met...)
			for _, s := range x.streams {
				if s.peer == a.peer {
					s.conn = x.r.links.in[a.peer].conns[0]
				}
			}
		default:
			return nil
		}
	}
}

func (x *transfers) close() error {
	var errs []error
	for i := range x.pages {
		errs = append(errs, x.pages[i].Close())
	}
	return errors.Join(errs...)
}

func (x *transfers) run(ctx context.Context) error {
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
			busy = busy || len(s.queue)+len(s.flying) > 0
		}
		if !busy {
			x.r.stop.Await(-1)
			return nil
		}
		n, err := x.r.tr.Poll(x.comps[:])
		if err != nil {
			return err
		}
		for i := range x.comps[:n] {
			if err := x.reap(ctx, &x.comps[i]); err != nil {
				return err
			}
		}
		if n > 0 {
			continue
		}
		if err := x.r.stop.Err(ctx); err != nil {
			return err
		}
		x.r.stop.Await(x.missing())
		if err := x.r.tr.Wait(ctx); err != nil {
			return x.r.stop.Because(ctx, err)
		}
	}
}

// missing is a rank that has not done its part.
func (x *transfers) missing() int {
	for _, s := range x.streams {
		if len(s.flying) > 0 || s.conn == nil {
			return s.peer
		}
	}
	return -1
}

// post posts what it can of a stream, which is number i.
func (x *transfers) post(ctx context.Context, i int, s *stream) error {
	slots := &x.r.host.slots
	for len(s.queue) > 0 && len(s.flying) < x.r.cfg.Depth {
		t := s.queue[0]
		p := part{Transfer: t, off: s.off, slot: -1}
		req := transport.Request{ID: uint64(i), Tag: stampTag}
		if s.off < 0 {
			at := s.posted % stampsPerPage * job.StampSize
			p.n, p.stamp = job.StampSize, x.pages[i].Bytes()[at:][:job.StampSize]
			if t.Out {
				copy(p.stamp, t.Stamp[:])
			}
			req.Region, req.Off = x.pages[i].Region, at
		} else {
			p.n, req.Tag = min(x.unit, t.Len-s.off), unitTag(0, 0, s.off/x.unit)
			req.Region, req.Off = t.Buffer.Region, t.Buffer.Off+s.off
			if staging.IsLoose(t.Buffer.Region) {
				if s.slots == x.share {
					return nil
				}
				p.slot, _ = slots.Take()
				req.Region, req.Off = slots.At(p.slot)
				if t.Out {
					if err := x.r.devices.copy(ctx, slots.Memory(p.slot, p.n), t.Buffer.Memory(p.off, p.n)); err != nil {
						return err
					}
				}
			}
		}
		req.Len = p.n
		post := s.conn.PostRecv
		if t.Out {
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
		s.flying = append(s.flying, p)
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

// reap takes account of a message.
func (x *transfers) reap(ctx context.Context, c *transport.Completion) error {
	if c.Err != nil {
		return c.Err
	}
	s := x.streams[c.ID]
	p := s.flying[0]
	s.flying = append(s.flying[:0], s.flying[1:]...)
	if !p.Out {
		if p.off < 0 && c.N == job.StampSize && c.Tag == stampTag {
			return x.meeting.Check(p.Transfer, p.stamp)
		}
		if tag := unitTag(0, 0, p.off/x.unit); p.off < 0 || c.N != p.n || c.Tag != tag {
			return unexpected(x.r.tr, c, fmt.Sprintf("%d bytes from %d on of a transfer", p.n, p.off))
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
	dev, err := deviceOf(on)
	if err != nil {
		return err
	}
	c, err := d.copiesOf(dev)
	if err != nil {
		return err
	}
	if err := c.in.Copy(staging.None, dst, src); err != nil {
		return err
	}
	return c.in.Settle(ctx, &d.r.stop)
}
