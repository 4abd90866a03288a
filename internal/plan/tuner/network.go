package tuner

import (
	"cmp"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A Network maps the ranks of a group to the NICs and uplinks that they share. It caches the traffic
// of each algorithm, so it is not safe for concurrent use.
type Network struct {
	ranks  int
	hosts  [][]int
	order  []int
	shared bool
	link   Link    // between two hosts
	levels []level // NICs first; empty on a single host
	loads  map[loadKey]load
}

// A level divides the ranks into domains, such as NICs or racks.
type level struct {
	domains   Uplink
	psPerByte int64 // of one link
	links     int64 // parallel links of each domain
}

// NewNetwork returns the network of the group that q describes. hosts lists the ranks of each host,
// in the order of the ring of hosts; if it is nil, ranks are consecutive. order is the order of the
// ring of ranks, or nil for rank order.
func (p *Profile) NewNetwork(q *Query, hosts [][]int, order []int) *Network {
	n := &Network{ranks: q.Ranks, hosts: hosts, order: order, shared: q.Shared, link: p.Network, loads: map[loadKey]load{}}
	if hosts == nil {
		n.hosts = consecutiveHosts(q.Hosts)
	}
	if len(n.hosts) <= 1 {
		return n
	}
	nics, rails := nicLevel(q, n.hosts)
	if len(q.Tiers) > 0 {
		n.link.LatencyNS = 1
		for _, l := range q.Tiers {
			n.levels = append(n.levels, level{l.Domains, max(int64(1000/l.GBPerS), 1), 1})
			n.link.LatencyNS = max(n.link.LatencyNS, int64(l.LatencyUS*1000)-2*n.link.MessageNS)
		}
		if rails > 1 {
			nics.psPerByte = cmp.Or(nics.psPerByte, n.levels[0].psPerByte*rails)
			n.levels[0] = nics
		}
		return n
	}
	nics.psPerByte = cmp.Or(nics.psPerByte, n.link.PSPerByte)
	n.levels = []level{nics}
	// Assume that an unmeasured uplink is as fast as the NICs of one host. Underestimating an uplink
	// costs little, while overestimating an oversubscribed one selects a much slower algorithm.
	for _, domains := range q.Uplinks {
		n.levels = append(n.levels, level{domains, nics.psPerByte, rails})
	}
	return n
}

func consecutiveHosts(sizes []int) [][]int {
	hosts, rank := make([][]int, len(sizes)), 0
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
	s := schedule.Shape{Ranks: n.ranks, Root: root, Hosts: n.hosts, Shared: n.shared}
	if algorithm == Ring || algorithm == HalvingDoubling {
		s.Order = n.order // these send their largest messages to neighbors
	}
	return s
}

// Traffic returns the bytes that the named algorithm moves through the busiest link of a level, in
// the busier direction. Level 0 is the NICs. It assumes blocks of equal size.
func (n *Network) Traffic(q *Query, algorithm string, level int) int64 {
	return n.load(q, algorithm).bytes(q, level)
}

// transferTime returns the time in nanoseconds that the slowest link needs for the algorithm.
func (n *Network) transferTime(q *Query, algorithm string) (ns int64) {
	if len(n.levels) == 0 {
		return 0
	}
	l := n.load(q, algorithm)
	for i, level := range n.levels {
		ns = max(ns, psToNS(l.bytes(q, i), level.psPerByte)/level.links)
	}
	return ns
}

// crossingTime returns the time in nanoseconds to send bytes once through the slowest link.
func (n *Network) crossingTime(bytes int64) (ns int64) {
	for _, level := range n.levels {
		ns = max(ns, psToNS(bytes, level.psPerByte))
	}
	return ns
}

// A loadKey holds everything that the traffic depends on, except for the size.
type loadKey struct {
	collective schedule.Collective
	algorithm  string
	root       int
	bruck      bool
	// Size on the wire of unfinished elements, relative to their size in the buffers.
	partialWidth int64
}

// A load is the traffic of the busiest link at each level, in units of 1/chunks of the data.
type load struct {
	busiest []int64
	chunks  int64
}

func (l load) bytes(q *Query, level int) int64 {
	n, units := int64(q.Bytes), l.busiest[level]
	return n/l.chunks*units + n%l.chunks*units/l.chunks
}

func (n *Network) load(q *Query, algorithm string) load {
	k := loadKey{
		collective: q.Collective, algorithm: algorithm, root: q.Root,
		bruck: algorithm == Flat && q.usesBruck(), partialWidth: 1,
	}
	if q.widens(algorithm) {
		k.partialWidth = int64(q.PartialBytes / q.Bytes)
	}
	l, ok := n.loads[k]
	if ok {
		return l
	}
	for _, level := range n.levels {
		domains := slices.Max(level.domains) + 1
		c := counter{
			loadKey: k, cache: q.Sends, shape: n.Shape(algorithm, k.root), domains: level.domains,
			out: make([]int64, domains), in: make([]int64, domains),
		}
		l.chunks = int64(c.count())
		l.busiest = append(l.busiest, max(slices.Max(c.out), slices.Max(c.in)))
	}
	n.loads[k] = l
	return l
}
