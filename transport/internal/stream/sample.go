//go:build unix

package stream

import (
	"time"

	"github.com/ringo-ccl/ringo/transport/internal/balance"
)

const (
	// intervalPerSocket limits the samples to a few percent of a CPU, however many sockets are busy.
	intervalPerSocket = 50 * time.Microsecond
	// Each run of the timer wakes a thread, so the timer waits for at least minTimerDelay. While the owner polls
	// often enough to take the samples itself, the timer is only a backup, and waits for at least standbyDelay.
	minTimerDelay = time.Millisecond
	standbyDelay  = 10 * time.Millisecond
)

// A sampler tells the balancers of a Transport how many bytes have been acknowledged. The kernel has no event
// for that, so the sampler asks it at intervals while large messages are on their way. The owner takes these
// samples if it is polling, and a timer takes them otherwise. A sampler is guarded by Transport.mu.
type sampler struct {
	rank balance.Rank

	active bool
	due    time.Duration // the time of the next sample; see Transport.now

	timer *time.Timer // nil before the first large message
	armed bool
	taken int // samples since the timer was armed

	// Scratch space for one sample.
	backlogs []int
	sampled  []*conn
	readings []balance.Reading
}

// now returns the time since t was opened.
func (t *Transport) now() time.Duration { return time.Since(t.opened) }

// startSampling ensures that a sample follows, now that c has queued or held back a piece. It does so even if the
// balancer is stalled, because only a sample can show that the stall is over.
func (t *Transport) startSampling(c *conn) {
	s := &t.sampler
	if s.active || !c.dispatch.balancer.Measuring() {
		return
	}

	s.active = true
	interval := c.dispatch.balancer.Interval()
	s.due = t.now() + interval
	if !s.armed {
		t.armSampler(interval)
	}
}

func (t *Transport) armSampler(delay time.Duration) {
	s := &t.sampler
	s.armed = true
	s.taken = 0

	delay = max(delay, minTimerDelay)
	if s.timer == nil {
		s.timer = time.AfterFunc(delay, t.sampleOnTimer)
	} else {
		s.timer.Reset(delay)
	}
}

// needsSamples reports whether another sample of c should follow the one that has just been taken. If the peer stops
// reading, the balancer is stalled, possibly for a long time. The samples then pause until c sends again. They go on
// if data is being held back, because only a sample can release that data.
func (c *conn) needsSamples() bool {
	b := c.dispatch.balancer
	return b.Measuring() && (c.dispatch.held || !b.Stalled())
}

// sampleOnTimer takes a sample for an owner that sleeps, or does not poll this transport.
func (t *Transport) sampleOnTimer() {
	t.mu.Lock()
	defer t.mu.Unlock()

	s := &t.sampler
	ownerSamples := s.taken > 0
	t.sampleIfDue()

	switch {
	case !s.active:
		s.armed = false
	case ownerSamples:
		t.armSampler(max(s.due-t.now(), standbyDelay))
	default:
		t.armSampler(s.due - t.now())
	}
}

// sampleIfDue samples all connections at once, which gives the rate of the whole rank.
func (t *Transport) sampleIfDue() {
	s := &t.sampler
	if !s.active {
		return
	}
	now := t.now()
	if now < s.due {
		return
	}

	s.taken++
	s.sampled = s.sampled[:0]
	s.readings = s.readings[:0]
	for _, c := range t.conns {
		if b := c.dispatch.balancer; b != nil && c.err == nil && b.Measuring() {
			s.sampled = append(s.sampled, c)
			s.readings = append(s.readings, c.sample(now))
		}
	}

	s.rank.Adapt(now, s.readings)
	for _, c := range s.sampled {
		c.openSockets(c.dispatch.balancer.Wanted())
		if c.dispatch.held && c.dispatchSends() {
			t.wakeOwner()
		}
	}
	s.schedule(now)
	clear(s.sampled)
	clear(s.readings)
}

// schedule decides when the connections in s.sampled are sampled next, if at all.
func (s *sampler) schedule(now time.Duration) {
	var interval time.Duration
	sockets := 0
	for _, c := range s.sampled {
		if !c.needsSamples() {
			continue
		}
		if own := c.dispatch.balancer.Interval(); sockets == 0 || own < interval {
			interval = own
		}
		sockets += len(c.sockets)
	}

	s.active = sockets > 0
	s.due = now + max(interval, time.Duration(sockets)*intervalPerSocket)
}

// sample passes the backlogs of the sockets to the balancer.
func (c *conn) sample(now time.Duration) balance.Reading {
	c.updatePath(now)

	backlogs := c.t.sampler.backlogs[:0]
	for _, s := range c.sockets {
		backlogs = append(backlogs, s.tx.bytes+c.t.cfg.Backlog(s.fd))
	}
	c.t.sampler.backlogs = backlogs
	return c.dispatch.balancer.Sample(now, backlogs)
}
