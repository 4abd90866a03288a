package p2p

import (
	"errors"
	"fmt"
	"math/bits"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// A ticket identifies an asynchronous copy on a GPU. The zero ticket is done. A copier has one stream per GPU,
// which runs copies in order, so a ticket that is done implies that all earlier copies on that GPU are done
// too.
type ticket struct {
	queue *staging.Queue
	seq   uint64
}

// done reports whether the latest poll of the GPU has seen the copy complete.
func (t ticket) done() bool { return t.queue == nil || t.queue.DoneSeq() >= t.seq }

// findDevice sets o.device. An empty buffer needs its device only for events.
func (o *op) findDevice() error {
	on := o.Data.Device()
	if o.Data.Len() == 0 {
		o.Data = mem.Memory{}
	}
	needsDevice := o.Data.Len() > 0 || o.WaitEvent != nil || o.DoneEvent != nil
	if on == nil || !needsDevice {
		return nil
	}

	device, ok := on.(reduce.Device)
	if !ok {
		return fmt.Errorf("%w: device %v does not implement reduce.Device", transport.ErrNotSupported, on)
	}
	o.device = device
	return nil
}

// A copier copies the data of ops to and from GPUs, with one stream for each.
type copier struct {
	queues map[reduce.Device]*staging.Queue
	pinner *staging.Pinner
	relay  relay

	activity uint64 // counts the completed copies and wait events
}

// queueOf returns the stream for copies on device.
func (g *copier) queueOf(device reduce.Device) (*staging.Queue, error) {
	if q := g.queues[device]; q != nil {
		return q, nil
	}

	q, err := staging.NewQueue(device, nil, observe.Copying, false)
	if err != nil {
		return nil, err
	}
	if g.queues == nil {
		g.queues = map[reduce.Device]*staging.Queue{}
	}
	g.queues[device] = q
	return q, nil
}

// copy copies src to dst on behalf of o. If either is on a GPU, which must be o.device, the copy is
// complete only when o.copied is done.
func (g *copier) copy(o *op, dst, src mem.Memory) error {
	if dst.Len() == 0 {
		return nil
	}
	if dst.Device() == nil && src.Device() == nil {
		return safecopy.Copy(dst.Bytes(), src.Bytes())
	}

	q, err := g.queueOf(o.device)
	if err != nil {
		return err
	}
	if err := q.Copy(staging.NoID, dst, src); err != nil {
		return err
	}
	o.copied = ticket{queue: q, seq: q.PostedSeq()}
	return nil
}

// flushReceived makes the data that a NIC has written to o's GPU buffer visible to the application. That
// is complete only when o.copied is done.
func (g *copier) flushReceived(o *op) error {
	o.unflushed = false
	q, err := g.queueOf(o.device)
	if err != nil {
		return err
	}

	q.Received()
	if err := q.Flush(reduce.AllDevices); err != nil {
		return err
	}
	q.Fence(staging.NoID)
	o.copied = ticket{queue: q, seq: q.PostedSeq()}
	return nil
}

// queryEvent reports whether the WaitEvent of o has completed.
func (g *copier) queryEvent(o *op) (bool, error) {
	completed, err := o.device.QueryEvent(o.WaitEvent)
	if completed {
		g.activity++
	}
	return completed, err
}

// recordEvent records the DoneEvent of o, whose copies have completed.
func (g *copier) recordEvent(o *op) error {
	q, err := g.queueOf(o.device)
	if err != nil {
		return err
	}
	return q.Record(o.DoneEvent)
}

// poll updates the tickets.
func (g *copier) poll() error {
	if len(g.queues) == 0 { // cheaper than an empty iteration
		return nil
	}

	var ids [pollBatch]uint64
	for _, q := range g.queues {
		completed, err := q.Poll(ids[:0])
		if err != nil {
			return err
		}
		g.activity += uint64(len(completed))
	}
	return nil
}

// busy reports whether a ticket is not done.
func (g *copier) busy() bool {
	for _, q := range g.queues {
		if q.Busy() {
			return true
		}
	}
	return false
}

// stop returns when the GPUs no longer access any buffer.
func (g *copier) stop() (err error) {
	for _, q := range g.queues {
		err = errors.Join(err, q.Stop())
	}
	return errors.Join(err, g.relay.close())
}

// A relay is a pinned buffer through which stored messages are copied to a GPU, one at a time. A stored message
// is in the Go heap, because its destination was unknown when it arrived. The CUDA driver would also copy such
// unpinned memory through a pinned buffer, but might block all other work of the GPU meanwhile.
type relay struct {
	block  *mem.Block // nil until it is needed
	unpin  func() error
	copied ticket // the latest copy from block to a GPU
}

// needsRelay reports whether message m reaches receive r through the relay. A short message goes directly,
// because waiting for the relay to become free is not worthwhile for it.
func needsRelay(r, m *op) bool {
	return m.Kind == stored && r.Data.Device() != nil && m.Data.Len() > MaxBuffered
}

// copyThroughRelay is like copy from host memory to a GPU. g.relay.copied must be done.
func (g *copier) copyThroughRelay(o *op, dst, src mem.Memory) error {
	pinned, err := g.relay.reserve(src.Len(), o.device, g.pinner)
	if err != nil {
		return err
	}

	mem.Copy(pinned.Bytes(), src.Bytes())
	err = g.copy(o, dst, pinned)
	g.relay.copied = o.copied
	return err
}

// reserve returns n bytes of the relay, which grows if necessary.
func (r *relay) reserve(n int, device reduce.Device, pinner *staging.Pinner) (mem.Memory, error) {
	if r.block == nil || r.block.Memory().Len() < n {
		if err := r.close(); err != nil {
			return mem.Memory{}, err
		}
		block, err := mem.Alloc(ceilPowerOfTwo(n))
		if err != nil {
			return mem.Memory{}, err
		}
		r.block = block
		r.unpin = pinner.Pin(device, block.Memory())
	}
	return r.block.Memory().Slice(0, n), nil
}

func (r *relay) close() error {
	if r.block == nil {
		return nil
	}

	unpinErr := r.unpin()
	closeErr := r.block.Close()
	*r = relay{}
	return errors.Join(unpinErr, closeErr)
}

func ceilPowerOfTwo(n int) int { return 1 << bits.Len(uint(n-1)) }

// bouncesPerChannel lets the copy of one fragment overlap the transfer of another. Channels do not share
// bounce buffers, because a peer that does not read would then block the others.
const bouncesPerChannel = 2

// A bounce is registered host memory that stands in for one fragment of data that the transport cannot
// access.
//
//	outgoing   idle --> filling --> posted --> idle
//	incoming   idle --------------> posted --> idle, but in use until copied is done
type bounce struct {
	staging.Block
	pinned bool // for GPU copies
	state  bounceState
	copied ticket // into or out of the buffer
}

type bounceState uint8

const (
	bounceIdle bounceState = iota
	bounceFilling
	bouncePosted
)

// takeBounce returns the bounce buffer with which fragment r can be posted on c, or nil if that has to
// wait.
func (g *copier) takeBounce(c *channel, r *request) (*bounce, error) {
	b := &c.bounces[c.bounced%bouncesPerChannel]
	if b.state == bounceIdle && b.copied.done() {
		if err := g.fillBounce(c, b, r); err != nil {
			return nil, err
		}
	}
	if b.state != bounceFilling || !b.copied.done() {
		return nil, nil
	}

	b.state = bouncePosted
	c.bounced++
	return b, nil
}

// fillBounce makes the idle buffer b fit fragment r and, if c is outgoing, begins to copy r into it.
func (g *copier) fillBounce(c *channel, b *bounce, r *request) error {
	o := r.op
	if err := b.reserve(o.peer.route.tr, r.n, o.device, g.pinner); err != nil {
		return err
	}
	b.state = bounceFilling
	if c.id == recvID {
		return nil
	}

	err := g.copy(o, b.Region.Memory().Slice(0, r.n), o.Data.Slice(r.off, r.n))
	b.copied = o.copied
	return err
}

// emptyBounce begins to copy the received fragment r from its bounce buffer to its destination.
func (g *copier) emptyBounce(r *request) error {
	o := r.op
	err := g.copy(o, o.Data.Slice(r.off, r.n), r.bounce.Region.Memory().Slice(0, r.n))
	r.bounce.copied = o.copied
	return err
}

// reserve makes b hold at least n bytes that tr and, unless it is nil, device can access.
func (b *bounce) reserve(tr transport.Transport, n int, device reduce.Device, pinner *staging.Pinner) error {
	pin := device != nil
	size := ceilPowerOfTwo(n)
	if b.Region != nil {
		accessible := b.pinned || !pin
		if len(b.Bytes()) >= n && accessible {
			return nil
		}
		size = max(size, len(b.Bytes()))
	}
	if err := b.Close(); err != nil {
		return err
	}

	alloc := staging.HeapAllocator(tr)
	if pin {
		alloc = pinner.Allocator(alloc, device)
	}
	block, err := alloc(size)
	if err != nil {
		return err
	}
	b.Block = block
	b.pinned = pin

	if u, ok := b.Region.(*staging.Unregistered); ok {
		return fmt.Errorf("p2p: register a bounce buffer of %d bytes: %w", size, u.Cause)
	}
	return nil
}
