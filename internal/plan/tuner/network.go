package tuner

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/sites"
)

// A Network maps the ranks of a group to the NICs and uplinks that they share. It caches the traffic
// of each algorithm, so it is not safe for concurrent use.
type Network struct {
	ranks  int
	hosts  [][]int
	hostOf []int // by rank: the index in hosts
	rails  []int // by rank; nil if the NICs are unknown
	order  []int
	shared bool
	sites  siteMap
	levels []level // NICs first; empty on a single host
	loads  map[loadKey]load

	// links lists the links that may connect two hosts, the most typical first.
	links []Link
	// The latency within each of nearDomains is at most nearLatencyNS. If it is nil, all hosts may be far apart.
	nearDomains   Uplink
	nearLatencyNS int64

	// cautious is the result of newCautious, or nil. It depends on measured round trips, and so does the field
	// sites if sites.timed is set. All other fields are the same in every run.
	cautious *Network
}

// A level divides the ranks into domains, such as NICs or racks.
type level struct {
	domains   Uplink // nil for the two halves of the ring; see Network.domainsOf
	psPerByte int64  // of one link; 0 means the rate of the Link between hosts
	links     int64  // parallel links of each domain
	suspected bool   // the tuner only guesses that these links exist; see newCautious
}

// NewNetwork returns the network of the group that q describes. hosts lists the ranks of each host,
// in the order of the ring of hosts; if it is nil, ranks are consecutive. order is the order of the
// ring of ranks, or nil for rank order.
func (p *Profile) NewNetwork(q *Query, hosts [][]int, order []int) *Network {
	n := &Network{
		ranks:  q.Ranks,
		hosts:  hosts,
		rails:  railsOf(q.NICs),
		order:  order,
		shared: q.Shared,
		links:  []Link{p.Network},
		loads:  map[loadKey]load{},
	}
	if hosts == nil {
		n.hosts = consecutiveHosts(q.Hosts)
	}
	if len(n.hosts) <= 1 {
		return n
	}

	n.hostOf = make([]int, q.Ranks)
	for host, ranks := range n.hosts {
		for _, rank := range ranks {
			n.hostOf[rank] = host
		}
	}

	n.sites = findSites(q, n.hosts)

	nics, rails := nicLevel(q, n.hosts)
	if len(q.Tiers) > 0 {
		n.setMeasuredLevels(q.Tiers, nics, rails)
		return n
	}
	n.setAssumedLevels(q.Uplinks, nics, rails)

	// The pods of a node are separate hosts, but their TCP traffic to other nodes shares its NIC. With RDMA, each may
	// have a NIC of its own.
	if nodes := sharedNodes(q.Locations, n.hosts); nodes != nil && q.NICs == nil {
		n.levels = append(n.levels, level{domains: nodes, links: 1})
	}

	// The default latency is typical of RDMA fabrics, so one link suffices to describe them. TCP networks range
	// from that latency to far longer ones, so the tuner considers several links for TCP.
	isMeasured := p.Network != Default().Network
	crossesTCP := q.NICs == nil && q.Path.Distance != OneMachine
	if crossesTCP && !isMeasured {
		n.links = q.Path.assumedLinks(p.Network)
		n.cautious = n.newCautious(q, p.Network)
		if len(q.Uplinks) > 0 { // hosts within one zone or rack are close, however far apart the zones are
			n.nearDomains = q.Uplinks[0]
			n.nearLatencyNS = cloudLink.LatencyNS
		}
	}
	return n
}

// hops returns the number of hops around the ring of hosts, and how many of them stay within one of n.nearDomains,
// which must not be nil. If the named algorithm runs q along a chain of hosts, it counts the hops of that chain.
func (n *Network) hops(q *Query, algorithm string) (near, all int64) {
	if algorithm != Hierarchical || !q.Collective.Rooted() {
		crossings := sites.Crossings(SitesOfHosts(n.nearDomains, n.hosts))
		return int64(len(n.hosts) - crossings), int64(len(n.hosts))
	}

	shape := n.Shape(algorithm, q.Root)
	chain := SitesOfHosts(n.nearDomains, shape.ChainOfHosts(q.Collective))
	crossings := len(slices.Compact(chain)) - 1
	return int64(len(n.hosts) - 1 - crossings), int64(len(n.hosts) - 1)
}

// setMeasuredLevels sets the levels and the latency of n from the tiers of a profile. nics and rails are the
// results of nicLevel.
func (n *Network) setMeasuredLevels(tiers []Tier, nics level, rails int64) {
	link := &n.links[0]
	link.LatencyNS = 1
	for _, tier := range tiers {
		psPerByte := max(int64(1000/tier.GBPerS), 1) // at 1 GB/s, a byte takes 1000 ps
		n.levels = append(n.levels, level{domains: tier.Domains, psPerByte: psPerByte, links: 1})

		// The slowest tier applies to all messages. Its latency includes the CPU time at both ends,
		// which the estimates add separately.
		latencyNS := int64(tier.LatencyUS*1000) - 2*link.MessageNS
		link.LatencyNS = max(link.LatencyNS, latencyNS)
	}

	// If hosts have several NICs, count the traffic of each NIC separately. If the rate of the NICs is unknown,
	// divide the rate of the first tier among them.
	if rails > 1 {
		if nics.psPerByte == 0 {
			nics.psPerByte = n.levels[0].psPerByte * rails
		}
		n.levels[0] = nics
	}
}

// setAssumedLevels is like setMeasuredLevels for uplinks whose rates are unknown.
func (n *Network) setAssumedLevels(uplinks []Uplink, nics level, rails int64) {
	n.levels = []level{nics}

	// Assume that an unmeasured uplink is as fast as the NICs of one host. Underestimating an uplink
	// costs little, while overestimating an oversubscribed one selects a much slower algorithm.
	for _, domains := range uplinks {
		n.levels = append(n.levels, level{domains: domains, psPerByte: nics.psPerByte, links: rails})
	}
}

// SortHosts orders hosts by the position of their first rank on the ring, which is nil for rank order.
func SortHosts(hosts [][]int, ring []int) [][]int {
	if ring == nil {
		return hosts
	}
	position := make([]int, len(ring))
	for i, rank := range ring {
		position[rank] = i
	}
	byPosition := func(a, b []int) int { return position[a[0]] - position[b[0]] }
	return slices.SortedFunc(slices.Values(hosts), byPosition)
}

// consecutiveHosts returns the ranks of hosts with the given sizes, numbered host by host.
func consecutiveHosts(sizes []int) [][]int {
	hosts := make([][]int, len(sizes))
	rank := 0
	for host, size := range sizes {
		for range size {
			hosts[host] = append(hosts[host], rank)
			rank++
		}
	}
	return hosts
}

// Shape returns the parameters with which the named algorithm runs on n.
func (n *Network) Shape(algorithm string, root int) schedule.Shape {
	s := schedule.Shape{Ranks: n.ranks, Root: root, Hosts: n.hosts, Rails: n.rails, Sites: n.sites.paths, Shared: n.shared}
	if algorithm == Ring || algorithm == HalvingDoubling || algorithm == pairwiseRotated {
		s.Order = n.order // these send their largest messages to neighbors, or reduce like the ring
	}
	return s
}

// Traffic returns the bytes that the named algorithm moves through the busiest link of a level, in
// the busier direction. Level 0 is the NICs. It assumes blocks of equal size.
func (n *Network) Traffic(q *Query, algorithm string, level int) int64 {
	return n.load(q, algorithm, n.links[0]).bytes(q, level)
}

// load returns the traffic of the named algorithm, counting it on first use.
func (n *Network) load(q *Query, algorithm string, link Link) load {
	key := loadKey{
		collective:   q.Collective,
		algorithm:    algorithm,
		root:         q.Root,
		bruck:        algorithm == Flat && q.usesBruck(link),
		partialWidth: 1,
		finalWidth:   1,
	}
	if q.widens(algorithm) {
		key.partialWidth = int64(q.PartialBytes / q.Bytes)

		// A small call with one of these algorithms runs as steps on a converted copy of its buffers, so its results
		// travel in the wider type too.
		if (algorithm == RecursiveDoubling || algorithm == Pairwise) && q.PartialBytes <= program.MaxSmall {
			key.finalWidth = key.partialWidth
		}
	}
	if cached, ok := n.loads[key]; ok {
		return cached
	}

	var l load
	for _, level := range n.levels {
		domains := n.domainsOf(level, q)
		count := slices.Max(domains) + 1
		c := counter{
			loadKey: key,
			cache:   q.Sends,
			shape:   n.Shape(algorithm, key.root),
			domains: domains,
			out:     make([]int64, count),
			in:      make([]int64, count),
		}
		if n.shared {
			c.hostOf = n.hostOf
		}
		l.chunks = int64(c.count()) // the same at every level
		l.busiest = append(l.busiest, max(slices.Max(c.out), slices.Max(c.in)))
	}
	n.loads[key] = l
	return l
}

// domainsOf returns the domains of l for a call of q's kind.
//
// The halves of the ring stand for an uplink that may be anywhere. If the call has a root, the first half starts at
// the root's host. A tree crosses a fixed boundary more often from some roots than from others, so that such roots
// would get different plans on a network whose hosts are all alike.
func (n *Network) domainsOf(l level, q *Query) Uplink {
	if l.domains != nil {
		return l.domains
	}

	first := 0
	if q.Collective.Rooted() {
		first = n.hostOf[q.Root]
	}
	hosts := len(n.hosts)
	halves := make(Uplink, n.ranks)
	for rank, host := range n.hostOf {
		distance := (host - first + hosts) % hosts
		halves[rank] = 2 * distance / hosts
	}
	return halves
}

// A loadKey holds everything that the traffic depends on, except for the size.
type loadKey struct {
	collective schedule.Collective
	algorithm  string
	root       int
	bruck      bool
	// Size on the wire of unfinished and finished elements, relative to their size in the buffers.
	partialWidth, finalWidth int64
}

// A load is the traffic of a plan. For each level, the busiest link carries the fraction busiest/chunks of the
// call's size.
type load struct {
	busiest []int64
	chunks  int64
}

// bytes returns q.Bytes × busiest / chunks at a level, without overflow in the intermediate product.
func (l load) bytes(q *Query, level int) int64 {
	units := l.busiest[level]
	perChunk, rest := int64(q.Bytes)/l.chunks, int64(q.Bytes)%l.chunks
	return perChunk*units + rest*units/l.chunks
}
