package tuner

import (
	"cmp"
	"slices"
	"time"
)

// A Path holds what a group knows about the network between its hosts without a profile. Zero means unknown.
type Path struct {
	Distance Distance
	// GbitPerS is the link rate of the slowest host.
	GbitPerS float64

	// Unlike everything else in a Query, the remaining fields differ from run to run.

	// RoundTrip is the longest round-trip time between two hosts.
	RoundTrip time.Duration
	// WithinSite is the typical round-trip time between the hosts of one site. If it is 0, RoundTrip applies.
	WithinSite time.Duration
	// Sites holds the site of each rank, or is nil if all round trips are alike.
	Sites Uplink
}

// roundTrips returns the round-trip times within a site and between the farthest hosts. If no sites were found,
// both are the typical time, because a single longer measurement is then only noise.
func (p Path) roundTrips() (near, far time.Duration) {
	near = cmp.Or(p.WithinSite, p.RoundTrip)
	if p.Sites == nil {
		return near, near
	}
	return near, p.RoundTrip
}

// FarRoundTrip returns the round-trip time between the farthest hosts. Unlike RoundTrip, it ignores long times
// that did not reveal any sites, because those are noise.
func (p Path) FarRoundTrip() time.Duration {
	_, far := p.roundTrips()
	return far
}

// assumedGbitPerS is used if the link rate is unknown, as it is for virtual NICs. Cloud providers limit a single flow to
// about this rate.
const assumedGbitPerS = 10

// BytesIn returns what a link between the hosts carries in d, up to a limit that no queue reaches.
func (p Path) BytesIn(d time.Duration) int {
	bits := float64(d.Nanoseconds()) * cmp.Or(p.GbitPerS, assumedGbitPerS)
	return int(min(max(bits/8, 0), 1<<30))
}

// messageTime is the CPU time of a message over TCP, at both ends together.
const messageTime = 5 * time.Microsecond

// MessageCost returns the bytes that a link carries in the CPU time of one message; see program.ChainMessage. It
// returns 0 within one machine. There the CPUs move the bytes too, so idle links cost nothing.
func (p Path) MessageCost() int {
	if p.Distance == OneMachine {
		return 0
	}
	return p.BytesIn(messageTime)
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

// DistanceOf returns the distance between several hosts. For a level of the network such as "zone", spans
// reports whether the hosts are known to be in different zones, and shares whether they are all known to be in
// the same one.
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

// assumedLinks returns the plausible links between the hosts, with the most typical first. It uses the distance
// and the link rate, but not the round trips, so its result is the same in every run. rack is the link of the
// default profile.
func (p Path) assumedLinks(rack Link) []Link {
	links := []Link{rack, cloudLink, gigabitLink}
	if p.Distance == SeveralZones { // zones may be neighboring buildings, so keep one link with a short latency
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
	// minTimedRoundTrip is the shortest round trip that the tuner takes as a latency of the network. A shorter one
	// says more about the two hosts than about the network, and the tuner concludes from it only that the hosts
	// are in one zone.
	minTimedRoundTrip = 200 * time.Microsecond

	// timedLinks assumes that a network carries between minBytesInFlight and maxBytesInFlight bytes in one
	// latency. The minimum is about what gigabitLink carries. The maximum is half of Linux's largest default send
	// buffer, because that buffer must hold the data of a whole round trip.
	minBytesInFlight = 8 << 10
	maxBytesInFlight = 2 << 20

	// slowestPSPerByte is 100 Mbit/s.
	slowestPSPerByte = 80_000
)

// timedLinks is like assumedLinks, but judges by the round trip if that is known.
func (p Path) timedLinks(rack Link) []Link {
	roundTrip := p.FarRoundTrip()
	if roundTrip <= 0 {
		return p.assumedLinks(rack)
	}
	if roundTrip < minTimedRoundTrip {
		p.Distance = OneZone
		return p.assumedLinks(rack)
	}

	latencyNS := min(roundTrip.Nanoseconds()/2, maxNS)
	carrying := func(bytes int64) int64 { return min(ceilDiv(1000*latencyNS, bytes), slowestPSPerByte) }
	at := func(psPerByte int64) Link {
		return Link{LatencyNS: latencyNS, MessageNS: rack.MessageNS, PSPerByte: max(psPerByte, carrying(maxBytesInFlight))}
	}
	if ofNIC := psPerByteAt(p.GbitPerS); ofNIC != 0 {
		return []Link{at(ofNIC)}
	}

	// The rate is unknown. Join cannot measure it, because a short transfer measures only TCP's slow start, and
	// a long one would delay the job. So consider a slow, a fast and a typical rate. With only the two
	// extremes, a plan that sends twice the bytes would tie with a plan that takes twice the rounds. The
	// typical rate is on the slow side, because extra bytes also delay other traffic.
	slowest := carrying(minBytesInFlight)
	typical := ceilDiv(slowest, 4)
	if p.Sites != nil {
		// This changes the value only for long latencies, where slowest has reached its limit of 100 Mbit/s. The
		// typical rate then keeps falling to that limit too, instead of stopping at 400 Mbit/s, because the link
		// between distant sites may well be that slow.
		typical = carrying(4 * minBytesInFlight)
	}
	return []Link{at(typical), at(slowest), at(cloudLink.PSPerByte)}
}

// newCautious returns a pessimistic copy of n, which must be a TCP network without a profile. The copy has the
// measured round trips, and an uplink with the rate of one host's link. Profile.refine leaves the ring only for
// a plan that is faster on this network.
//
// Round trips show neither whether there is a slow uplink nor where it is. The copy has it between the sites
// that the round trips show. If there are none, and the locations name no uplinks either, it lies between the
// two halves of the ring. Such a link favors the ring, which crosses it once in each direction, whereas a
// pairwise exchange crosses it once for each pair of hosts on opposite sides.
//
// Without the uplink, the tuner would leave the ring between two sites for a plan that is much slower there.
// The price of the caution is that on a network without such a bottleneck, calls of medium size stay on the
// ring, and pay more latency than necessary. A profile avoids that.
func (n *Network) newCautious(q *Query, rack Link) *Network {
	path := q.Path
	cautious := *n
	cautious.loads = map[loadKey]load{}
	cautious.links = path.timedLinks(rack)

	if path.Sites != nil || len(q.Uplinks) == 0 {
		cautious.levels = append(slices.Clip(n.levels), level{domains: path.Sites, links: 1, suspected: true})
	}

	if path.Sites != nil {
		near, _ := path.roundTrips()
		cautious.nearDomains = path.Sites
		cautious.nearLatencyNS = min(near.Nanoseconds()/2, maxNS)
	}
	return &cautious
}

// SitesOfHosts returns the site of each of the hosts, which are lists of ranks. ofRank is as in Path.Sites.
func SitesOfHosts(ofRank Uplink, hosts [][]int) []int {
	ofHost := make([]int, len(hosts))
	for host, ranks := range hosts {
		ofHost[host] = ofRank[ranks[0]]
	}
	return ofHost
}

func ceilDiv(a, b int64) int64 { return (a + b - 1) / b }
