package p2p

import (
	"fmt"
	"math/bits"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/sys/safecopy"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// A ticket identifies a copy on a GPU. The zero ticket is done. The Engine has one stream per GPU, so a
// ticket also stands for the earlier copies.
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

// queueOf returns the stream for copies on device.
func (e *Engine) queueOf(device reduce.Device) (*staging.Queue, error) {
	if q := e.queues[device]; q != nil {
		return q, nil
	}

	q, err := staging.NewQueue(device, nil, trace.Copying, false)
	if err != nil {
		return nil, err
	}
	e.queues[device] = q
	return q, nil
}

// copy copies src to dst on behalf of o. If either is on a GPU, which must be o.device, the copy is
// complete only when o.copied is done.
func (e *Engine) copy(o *op, dst, src mem.Memory) error {
	if dst.Len() == 0 {
		return nil
	}
	if dst.Device() == nil && src.Device() == nil {
		return safecopy.Copy(dst.Bytes(), src.Bytes())
	}

	q, err := e.queueOf(o.device)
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
func (e *Engine) flushReceived(o *op) error {
	o.unflushed = false
	q, err := e.queueOf(o.device)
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

// eventCompleted reports whether o may access the caller's buffer.
func (e *Engine) eventCompleted(o *op) bool {
	if o.WaitEvent == nil {
		return true
	}

	completed, err := o.device.QueryEvent(o.WaitEvent)
	e.setError(err)
	if !completed || err != nil {
		e.eventPending = true
		return false
	}
	o.WaitEvent = nil
	return true
}

// recordEvent records the DoneEvent of o, whose copies have completed.
func (e *Engine) recordEvent(o *op) error {
	q, err := e.queueOf(o.device)
	if err != nil {
		return err
	}
	return q.Record(o.DoneEvent)
}

// pollDevices updates the tickets.
func (e *Engine) pollDevices() {
	if len(e.queues) == 0 { // cheaper than an empty iteration
		return
	}

	var ids [depth]uint64
	for _, q := range e.queues {
		_, err := q.Poll(ids[:0])
		e.setError(err)
	}
}

// awaitsDevice reports whether an op waits for a GPU, which cannot wake a sleeping poller.
func (e *Engine) awaitsDevice() bool {
	for _, q := range e.queues {
		if q.Busy() {
			return true
		}
	}
	return e.eventPending
}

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
func (e *Engine) takeBounce(c *channel, r *request) (*bounce, error) {
	b := &c.bounces[c.bounced%bouncesPerChannel]
	if b.state == bounceIdle && b.copied.done() {
		if err := e.fillBounce(c, b, r); err != nil {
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
func (e *Engine) fillBounce(c *channel, b *bounce, r *request) error {
	o := r.op
	if err := b.reserve(o.peer.route.tr, r.n, o.device); err != nil {
		return err
	}
	b.state = bounceFilling
	if c.id == recvID {
		return nil
	}

	err := e.copy(o, b.Region.Memory().Slice(0, r.n), o.Data.Slice(r.off, r.n))
	b.copied = o.copied
	return err
}

// emptyBounce begins to copy the received fragment r from its bounce buffer to its destination.
func (e *Engine) emptyBounce(r *request) error {
	o := r.op
	err := e.copy(o, o.Data.Slice(r.off, r.n), r.bounce.Region.Memory().Slice(0, r.n))
	r.bounce.copied = o.copied
	return err
}

// reserve makes b hold at least n bytes that tr and, unless it is nil, device can access.
func (b *bounce) reserve(tr transport.Transport, n int, device reduce.Device) error {
	pin := device != nil
	size := 1 << bits.Len(uint(n-1)) // n, rounded up to a power of two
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
		alloc = staging.PinnedAllocator(alloc, device)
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
