package inproc

import (
	"fmt"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// request is a posted send or receive.
type request struct {
	buf      []byte
	region   *region // nil for an empty request without a region
	id       uint64
	seq, tag uint32
	arrival  time.Time // set for sends on a modeled network
}

// direction is one direction of a link. It matches one end's sends with the other end's receives.
type direction struct {
	cfg  *Config
	ends [2]*Conn // by opKind

	mu     sync.Mutex
	queues [2]ring[request] // by opKind
	errs   [2]error         // by opKind; set once the direction has failed
}

// post queues req and matches requests. delayed reports whether a matched pair is waiting for its
// modeled arrival time. ok is the result of match.
func (d *direction) post(kind opKind, req request, now time.Time) (delayed, ok bool, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.errs[kind] != nil {
		return false, true, d.errs[kind]
	}
	if kind == opSend && !now.IsZero() {
		req.arrival = d.transmit(len(req.buf), now)
	}
	if req.region != nil {
		req.region.users.Add(1)
	}
	d.queues[kind].push(req)
	ok = d.match(now)
	return d.paired(), ok, nil
}

// transmit schedules the transmission of n bytes and returns their arrival time.
func (d *direction) transmit(n int, now time.Time) time.Time {
	sender := d.ends[opSend].t
	if sender.busyUntil.Before(now) {
		sender.busyUntil = now
	}
	if d.cfg.Bandwidth > 0 {
		sender.busyUntil = sender.busyUntil.Add(time.Duration(float64(n) / d.cfg.Bandwidth * float64(time.Second)))
	}
	return sender.busyUntil.Add(d.cfg.Latency)
}

// advance locks d and calls match.
func (d *direction) advance(now time.Time) (ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.match(now)
}

// match copies each send that has arrived into its receive. It returns false after a truncation or
// a memory fault, in which case the caller must fail the link.
func (d *direction) match(now time.Time) (ok bool) {
	for d.paired() && !d.queues[opSend].front().arrival.After(now) {
		s, r := d.queues[opSend].pop(), d.queues[opRecv].pop()
		if len(s.buf) > len(r.buf) {
			err := fmt.Errorf("%w: got %d bytes, want at most %d", transport.ErrTruncated, len(s.buf), len(r.buf))
			d.errs = [2]error{err, err}
			d.finish(opSend, s, transport.Completion{Seq: s.seq, Tag: s.tag}, err)
			d.finish(opRecv, r, transport.Completion{Seq: s.seq, Tag: s.tag}, err)
			d.drain()
			return false
		}
		if faults := safeCopy(r.buf, s.buf); faults != nil {
			d.errs = *faults
			d.finish(opSend, s, transport.Completion{Seq: s.seq, Tag: s.tag}, d.errs[opSend])
			d.finish(opRecv, r, transport.Completion{Seq: s.seq, Tag: s.tag}, d.errs[opRecv])
			d.drain()
			return false
		}
		c := transport.Completion{Seq: s.seq, Tag: s.tag, N: len(s.buf)}
		d.finish(opSend, s, c, nil)
		d.finish(opRecv, r, c, nil)
	}
	return true
}

// safeCopy copies src to dst. If the goroutine has enabled debug.SetPanicOnFault and the copy
// faults, it returns the errors for the sender and the receiver.
func safeCopy(dst, src []byte) (faults *[2]error) {
	defer func() {
		if v := recover(); v != nil {
			faults = &[2]error{opSend: transport.ErrPeerFault, opRecv: transport.ErrFault}
			at, ok := v.(interface{ Addr() uintptr })
			if ok && at.Addr()-mem.Bytes(src).Address() < uintptr(len(src)) {
				faults = &[2]error{opSend: transport.ErrFault, opRecv: transport.ErrPeerFault}
			}
		}
	}()
	copy(dst, src)
	return nil
}

// paired reports whether both a send and a receive are queued.
func (d *direction) paired() bool {
	return d.queues[opSend].len() > 0 && d.queues[opRecv].len() > 0
}

// finish queues the completion of req on the transport that posted it.
func (d *direction) finish(kind opKind, req request, c transport.Completion, err error) {
	if req.region != nil {
		req.region.users.Add(-1)
	}
	conn := d.ends[kind]
	c.ID, c.Peer = req.id, conn.peer
	if err != nil {
		c.Err = opError(opNames[kind], conn.peer.Rank, err)
	}
	conn.t.completions.push(completion{Completion: c, conn: conn, opKind: kind})
}

// fail fails the direction with the given errors, unless it has already failed.
func (d *direction) fail(sender, receiver error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.errs[opSend] == nil {
		d.errs = [2]error{opSend: sender, opRecv: receiver}
		d.drain()
	}
}

// drain completes all queued requests with the direction's errors.
func (d *direction) drain() {
	for _, kind := range []opKind{opSend, opRecv} {
		for d.queues[kind].len() > 0 {
			req := d.queues[kind].pop()
			d.finish(kind, req, transport.Completion{Seq: req.seq, Tag: req.tag}, d.errs[kind])
		}
	}
}

// nextArrival returns the arrival time of the oldest send, if its receive is posted.
func (d *direction) nextArrival() (at time.Time, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.paired() {
		return time.Time{}, false
	}
	return d.queues[opSend].front().arrival, true
}

func (d *direction) err(kind opKind) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.errs[kind]
}
