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

// roundTrips returns the round-trip times within a site and between the farthest hosts. Without sites, a time far
// above the typical one is noise.
func (p Path) roundTrips() (near, far time.Duration) {
	near = cmp.Or(p.WithinSite, p.RoundTrip)
	if p.Sites == nil {
		return near, near
	}
	return near, p.RoundTrip
}

// FarRoundTrip is like RoundTrip, but without noise.
func (p Path) FarRoundTrip() time.Duration {
	_, far := p.roundTrips()
	return far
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

	// The extremes alone would tie a plan that doubles the bytes with one that doubles the rounds. The typical rate
	// is a low one, because extra bytes also delay other traffic.
	slowest := carrying(minBytesInFlight)
	typical := ceilDiv(slowest, 4)
	if p.Sites != nil {
		// This differs only if the latency is long. The typical rate then falls to slowestPSPerByte, and not just to four
		// times that, as it may well do between distant sites.
		typical = carrying(4 * minBytesInFlight)
	}
	return []Link{at(typical), at(slowest), at(cloudLink.PSPerByte)}
}

// newCautious returns the network on which a plan has to beat the ring, if n is a TCP network that nobody has measured.
//
// Round trips show neither a slow uplink nor where it is. So unless the sites or the locations say more, it is
// assumed between the two halves of the ring, with the rate of one host. A ring crosses any such link once in each
// direction, and a pairwise exchange once for each pair.
func (n *Network) newCautious(q *Query, rack Link) *Network {
	path := q.Path
	cautious := *n
	cautious.loads = map[loadKey]load{}
	cautious.links = path.timedLinks(rack)

	uplink := path.Sites
	if uplink == nil && len(q.Uplinks) == 0 {
		uplink = make(Uplink, n.ranks)
		for rank, host := range n.hostOf {
			uplink[rank] = 2 * host / len(n.hosts)
		}
	}
	if uplink != nil {
		cautious.levels = append(slices.Clip(n.levels), level{domains: uplink, links: 1, suspected: true})
	}

	if path.Sites != nil {
		near, _ := path.roundTrips()
		cautious.setNearHops(path.Sites, min(near.Nanoseconds()/2, maxNS))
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
