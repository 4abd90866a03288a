package balance

import "time"

// A Rank holds what the Balancers of one rank have in common. The zero value is ready to use.
type Rank struct {
	// HasSpareCPUs is set if other CPUs can serve further sockets. It must not change after the first call of [New].
	HasSpareCPUs bool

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
	s.hasSpareCPUs = r.HasSpareCPUs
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
