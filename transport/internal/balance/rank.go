package balance

import "time"

// A Rank holds what the Balancers of one rank have in common. The zero value is ready to use.
type Rank struct {
	// searches has one element for the peers on other hosts, and another for any on this host.
	searches []*search

	// See overflow.go.
	latestSender  *Balancer
	untilSolo     int           // bytes that latestSender must still send to reach soloBytes in a row
	overflowUntil time.Duration // overflowMemory after the latest loss that may have been an overflow
}

// searchFor returns the search of the connections that may have so many sockets.
func (r *Rank) searchFor(least, most int) *search {
	for _, s := range r.searches {
		if s.least == least && s.most == most {
			return s
		}
	}

	s := newSearch(least, most)
	r.searches = append(r.searches, s)
	return s
}

// Adapt passes a sample to the search, which may then change the result of [Balancer.Wanted]. readings holds the
// results of [Balancer.Sample] for all connections that were being measured.
func (r *Rank) Adapt(now time.Duration, readings []Reading) {
	for _, s := range r.searches {
		s.adapt(now, readings)
	}
}

// A total sums up the readings of one sample.
type total struct {
	elapsed  time.Duration
	late     bool // see interval.late
	measured bool // some connection was not stalled
	draining bool // some connection had data from before the latest change of sockets

	// These cover only the busy connections.
	conns     int
	bytes     int64
	busy      time.Duration // the longest
	roundTrip time.Duration // the longest
}

// totalOf sums up the readings of the connections that belong to s.
func (s *search) totalOf(readings []Reading) total {
	var t total
	for _, r := range readings {
		if r.from.search != s || r.stalled {
			continue
		}
		t.measured = true
		t.late = t.late || r.late
		t.elapsed = max(t.elapsed, r.elapsed)
		t.draining = t.draining || r.from.hasOldData()

		if r.busy > 0 {
			t.conns++
			t.bytes += r.bytes
			t.busy = max(t.busy, r.busy)
			t.roundTrip = max(t.roundTrip, r.from.path.RoundTrip)
		}
	}
	return t
}

// adapt adds a sample to the current epoch, and evaluates that epoch once it is complete.
func (s *search) adapt(now time.Duration, readings []Reading) {
	t := s.totalOf(readings)
	s.sendingTime += t.elapsed

	wasDraining := s.draining
	s.draining = t.draining
	switch {
	case !t.measured: // the rank was not idle, so this is no sign that its sockets are fast enough
		s.epoch.silence = 0
	case wasDraining || t.draining:
	case t.conns == 0:
		s.addIdle(now)
	default:
		s.epoch.add(t)
		if s.epoch.isComplete(s.sockets) {
			s.completeEpoch(now, readings)
		}
	}
}

// completeEpoch is the end of adapt for the last sample of an epoch.
func (s *search) completeEpoch(now time.Duration, readings []Reading) {
	before := s.sockets
	open := before
	overflows := false
	for _, r := range readings {
		if b := r.from; b.search == s {
			b.age()
			open = min(open, b.filled(before))
			overflows = overflows || b.overflows(now)
		}
	}

	s.endEpoch(now, open, overflows)
	if s.sockets == before {
		return
	}
	for _, r := range readings {
		if r.from.search == s {
			r.from.markOld()
		}
	}
}
