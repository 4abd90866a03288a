package inproc

import (
	"fmt"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/fifo"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// request is a posted send or receive.
type request struct {
	transport.Request
	buf     []byte
	region  *region   // nil for an empty request without a region
	arrival time.Time // set for sends on a modeled network
}

// pair is a send and the receive that it has matched, by opKind.
type pair [2]request

// direction is one direction of a duplex. It matches one end's sends with the other end's receives.
//
//	open --- deliver: truncation or memory fault -----> failed
//	     ----- fail: called by duplex.fail -------------->
//
// Either rank may make the transition, which completes all queued requests. A failed direction
// rejects every post and keeps its first errors.
type direction struct {
	cfg  *Config
	ends [2]*conn // by opKind: the sender and the receiver

	mu     sync.Mutex             // guards the fields below; held during the copy
	queues [2]fifo.Queue[request] // by opKind: the unmatched requests
	pairs  fifo.Queue[pair]       // in order of arrival
	errs   [2]error               // by opKind; both are set once the direction has failed
}

// post queues req and matches requests. now is zero unless the network is modeled.
//
// delayed reports whether a matched pair is waiting for its modeled arrival time, and broke is the
// result of deliver. If the direction had failed before, post queues nothing and returns the error.
func (d *direction) post(kind opKind, req request, now time.Time) (delayed, broke bool, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.errs[kind] != nil {
		return false, false, d.errs[kind]
	}

	if kind == opSend && !now.IsZero() {
		req.arrival = d.transmit(len(req.buf), now)
	}
	if req.region != nil {
		req.region.users.Add(1) // until finish
	}
	d.enqueue(kind, req)

	broke = d.deliver(now)
	delayed = d.pairs.Len() > 0 // deliver leaves a pair only if its message has not arrived
	return delayed, broke, nil
}

// enqueue pairs req with the oldest request of the other end that it matches, or else queues it. The
// caller holds d.mu.
func (d *direction) enqueue(kind opKind, req request) {
	other := 1 - kind
	var p pair
	p[kind] = req
	for i, candidate := range d.queues[other].All() {
		p[other] = candidate
		if transport.Matches(&p[opSend].Request, &p[opRecv].Request) {
			d.queues[other].Remove(i)
			d.schedule(p)
			return
		}
	}
	*d.queues[kind].Push() = req
}

// schedule inserts p into d.pairs, after those that arrive no later. The caller holds d.mu.
func (d *direction) schedule(p pair) {
	d.pairs.Push()
	pairs := d.pairs.All()
	i := len(pairs) - 1
	for i > 0 && pairs[i-1][opSend].arrival.After(p[opSend].arrival) {
		pairs[i] = pairs[i-1]
		i--
	}
	pairs[i] = p
}

// transmit schedules the transmission of n bytes and returns their arrival time, by the formula in
// the package comment. Only the sender's owner may call it.
func (d *direction) transmit(n int, now time.Time) time.Time {
	sender := d.ends[opSend].t
	if sender.busyUntil.Before(now) {
		sender.busyUntil = now
	}
	if d.cfg.Bandwidth > 0 {
		seconds := float64(n) / d.cfg.Bandwidth
		sender.busyUntil = sender.busyUntil.Add(time.Duration(seconds * float64(time.Second)))
	}
	return sender.busyUntil.Add(d.cfg.Latency)
}

// advance locks d and calls deliver.
func (d *direction) advance(now time.Time) (broke bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.deliver(now)
}

// deliver copies each send that has arrived into its receive. The caller holds d.mu.
//
// It reports whether a truncation or a memory fault broke the direction. The caller must then
// release d.mu and fail the duplex, so that the opposite direction fails too.
func (d *direction) deliver(now time.Time) (broke bool) {
	for d.pairs.Len() > 0 {
		if d.pairs.At(0)[opSend].arrival.After(now) {
			break // still in transit
		}
		p := d.pairs.Take(0)
		send, recv := p[opSend], p[opRecv]

		if len(send.buf) > len(recv.buf) {
			err := fmt.Errorf("%w: got %d bytes, want at most %d", transport.ErrTruncated, len(send.buf), len(recv.buf))
			d.failPair(send, recv, [2]error{opSend: err, opRecv: err})
			return true
		}
		if faults := safeCopy(recv.buf, send.buf); faults != nil {
			d.failPair(send, recv, *faults)
			return true
		}

		c := transport.Completion{Seq: send.Seq, Tag: send.Tag, N: len(send.buf)}
		d.finish(opSend, send, c, nil)
		d.finish(opRecv, recv, c, nil)
	}
	return false
}

// finish queues the completion of req on the transport that posted it. The caller holds d.mu, which
// keeps the completions in posting order.
func (d *direction) finish(kind opKind, req request, c transport.Completion, err error) {
	// Release the region first: its owner may close it as soon as it sees the completion.
	if req.region != nil {
		req.region.users.Add(-1)
	}

	conn := d.ends[kind]
	c.ID = req.ID
	c.Peer = conn.peer
	if err != nil {
		c.Err = opError(opNames[kind], conn.peer.Rank, err)
	}
	conn.t.completions.push(completion{Completion: c, conn: conn, opKind: kind})
}

// failPair fails the direction with errs, starting with a pair that deliver has already dequeued. The
// caller holds d.mu.
func (d *direction) failPair(send, recv request, errs [2]error) {
	d.errs = errs

	c := transport.Completion{Seq: send.Seq, Tag: send.Tag}
	d.finish(opSend, send, c, errs[opSend])
	d.finish(opRecv, recv, c, errs[opRecv])
	d.drain()
}

// fail fails the direction with the given errors, unless it has already failed.
func (d *direction) fail(senderErr, receiverErr error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.errs[opSend] != nil {
		return
	}

	d.errs = [2]error{opSend: senderErr, opRecv: receiverErr}
	d.drain()
}

// drain completes all queued requests with the direction's errors. The caller holds d.mu.
func (d *direction) drain() {
	abort := func(kind opKind, req request) {
		d.finish(kind, req, transport.Completion{Seq: req.Seq, Tag: req.Tag}, d.errs[kind])
	}
	for d.pairs.Len() > 0 {
		p := d.pairs.Take(0)
		abort(opSend, p[opSend])
		abort(opRecv, p[opRecv])
	}
	for _, kind := range []opKind{opSend, opRecv} {
		for d.queues[kind].Len() > 0 {
			abort(kind, d.queues[kind].Take(0))
		}
	}
}

// nextArrival returns the earliest arrival time of a send whose receive is posted.
func (d *direction) nextArrival() (at time.Time, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.pairs.Len() == 0 {
		return time.Time{}, false
	}
	return d.pairs.At(0)[opSend].arrival, true
}

// failed reports whether the direction has failed.
func (d *direction) failed() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.errs[opSend] != nil
}

// safeCopy copies src to dst and returns nil. If the goroutine has enabled debug.SetPanicOnFault
// and the copy faults, it returns the errors for the sender and the receiver, indexed by opKind.
func safeCopy(dst, src []byte) (faults *[2]error) {
	defer func() {
		if v := recover(); v != nil {
			faults = faultErrors(v, src)
		}
	}()
	preempt.Copy(dst, src)
	return nil
}

// faultErrors assigns ErrFault to the side whose buffer caused a recovered panic, and ErrPeerFault
// to the other. It blames the receiver unless the faulting address is in src.
func faultErrors(recovered any, src []byte) *[2]error {
	if fault, ok := recovered.(interface{ Addr() uintptr }); ok {
		offset := fault.Addr() - mem.Bytes(src).Address() // wraps around for an address below src
		if offset < uintptr(len(src)) {
			return &[2]error{opSend: transport.ErrFault, opRecv: transport.ErrPeerFault}
		}
	}
	return &[2]error{opSend: transport.ErrPeerFault, opRecv: transport.ErrFault}
}
