package tuner

import (
	"slices"
	"time"
)

// A Path holds what a group knows about the network between its hosts without a profile. Zero means unknown.
type Path struct {
	Distance Distance
	// GbitPerS is the link rate of the slowest host.
	GbitPerS float64
	// RoundTrip is the longest round-trip time between two hosts. Unlike everything else in a Query, it differs
	// from run to run.
	RoundTrip time.Duration
}

// Distance says how far apart the hosts of a group are.
type Distance int

// The distances.
const (
	UnknownDistance Distance = iota
	OneMachine               // with several sets of ranks that share memory
	OneZone
	SeveralZones
)

// DistanceOf returns the distance between several hosts. spans reports whether they are known to be in several
// domains of the named level, and shares whether they are known to be in one.
func DistanceOf(spans, shares func(level string) bool) Distance {
	switch {
	case spans("region") || spans("zone"):
		return SeveralZones
	case slices.ContainsFunc([]string{"zone", "core", "block", "rack", "node"}, shares):
		return OneZone
	}
	return UnknownDistance
}

// The networks that TCP may run on, apart from the rack that the default profile describes.
var (
	cloudLink   = Link{LatencyNS: 50_000, PSPerByte: 340}  // 25 Gbit/s
	gigabitLink = Link{LatencyNS: 50_000, PSPerByte: 8500} // 1 Gbit/s
	zonesLink   = Link{LatencyNS: 500_000, PSPerByte: 850} // 10 Gbit/s
)

// assumedLinks returns the networks that the path may be on, judging by everything but its round trip. The
// first is the most typical. rack is the link of the default profile.
func (p Path) assumedLinks(rack Link) []Link {
	links := []Link{rack, cloudLink, gigabitLink}
	if p.Distance == SeveralZones { // some are only buildings of one site
		links = []Link{cloudLink}
	}
	if p.Distance != OneZone {
		links = append(links, zonesLink)
	}

	ofNIC := psPerByteAt(p.GbitPerS)
	for i, l := range links {
		switch {
		case l == zonesLink: // faster NICs do not widen the path between zones
			links[i].PSPerByte = max(l.PSPerByte, ofNIC)
		case ofNIC != 0:
			links[i].PSPerByte = ofNIC
		}
		links[i].MessageNS = rack.MessageNS
	}
	return links
}

const (
	// minTimedRoundTrip is the round trip below which the value says more about the hosts than about the
	// network. It then only shows that they are close.
	minTimedRoundTrip = 200 * time.Microsecond

	// The bytes that a network may carry in one latency. The first is about that of gigabitLink. The second is
	// half of Linux's largest default send buffer, which has to last for a round trip.
	minBytesInFlight = 8 << 10
	maxBytesInFlight = 2 << 20

	// slowestPSPerByte is 100 Mbit/s.
	slowestPSPerByte = 80_000
)

// timedLinks is like assumedLinks, but judges by the round trip. It returns nil if that is unknown.
func (p Path) timedLinks(rack Link) []Link {
	if p.RoundTrip <= 0 {
		return nil
	}
	if p.RoundTrip < minTimedRoundTrip {
		p.Distance = OneZone
		return p.assumedLinks(rack)
	}

	latencyNS := min(p.RoundTrip.Nanoseconds()/2, maxNS)
	carrying := func(bytes int64) int64 { return min(1000*latencyNS/bytes, slowestPSPerByte) }
	at := func(psPerByte int64) Link {
		return Link{LatencyNS: latencyNS, MessageNS: rack.MessageNS, PSPerByte: max(psPerByte, carrying(maxBytesInFlight))}
	}
	if ofNIC := psPerByteAt(p.GbitPerS); ofNIC != 0 {
		return []Link{at(ofNIC)}
	}

	// The extremes alone would tie a plan that doubles the bytes with one that doubles the rounds. The rate in
	// between is a low one, because extra bytes also delay other traffic.
	slowest := carrying(minBytesInFlight)
	return []Link{at(slowest), at(slowest / 4), at(cloudLink.PSPerByte)}
}
