package placement

import (
	"math"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
)

// A plan is the tuner's choice and estimate for one shape and query.
type plan struct {
	algorithm string
	seconds   float64
	busy      []float64 // seconds that the busiest link of each tier transmits
	stall     float64   // part of seconds; see uplinkStall
}

// A query describes a collective, and how the ranks of its job reach each other.
type query struct {
	collective  schedule.Collective
	bytes       float64
	ranksPerPod int
	nvlink      bool
}

func (j *Job) query(c schedule.Collective, bytes float64) query {
	return query{collective: c, bytes: bytes, ranksPerPod: j.RanksPerPod, nvlink: j.MultiNodeNVLink}
}

// planKey holds everything that a plan depends on.
type planKey struct {
	shape string
	query
}

// planCache holds recent plans, because the tuner needs milliseconds for a large group.
type planCache struct {
	sync.Mutex
	plans map[planKey]*plan
	sends tuner.SendCache
}

const maxCachedPlans = 1 << 16

// plan returns the plan of a collective on s.
func (t *Topology) plan(s shape, what query) *plan {
	key := planKey{shape: s.key(), query: what}
	c := t.cache

	c.Lock()
	p := c.plans[key]
	c.Unlock()
	if p != nil {
		return p
	}

	// Compute without the lock. Concurrent callers may repeat the work, with equal results.
	p = t.newPlan(s, what)

	c.Lock()
	defer c.Unlock()
	if c.plans == nil || len(c.plans) >= maxCachedPlans {
		c.plans = map[planKey]*plan{}
	}
	c.plans[key] = p
	return p
}

// maxTunedBytes keeps the tuner's integers from overflowing. Larger sizes are extrapolated.
const maxTunedBytes = min(1<<36, math.MaxInt/2)

// newPlan selects the algorithm as a group with the default configuration does, and estimates its
// time with the costs of t.
func (t *Topology) newPlan(s shape, what query) *plan {
	q := tuner.Query{Collective: what.collective, Commutative: true, HostsConsecutive: true, Hosts: t.hosts(s, what)}
	for _, ranks := range q.Hosts {
		q.Ranks += ranks
	}
	if q.Ranks < 2 {
		return &plan{}
	}
	q.Bytes = int(min(what.bytes, maxTunedBytes))
	q.Shared = len(q.Hosts) < q.Ranks
	q.Sends = &t.cache.sends

	var tiers []Tier
	if len(q.Hosts) > 1 {
		tiers = t.tiers(s.commonLevel(), s.domains, what.bytes/float64(q.Ranks))
	}
	algorithm := t.defaultAlgorithm(q, s, tiers)
	return estimatePlan(algorithm, q, s, what.bytes, t.localLink(s, what, &q), tiers)
}

// estimatePlan returns the plan that runs algorithm on the given links. bytes may exceed q.Bytes.
func estimatePlan(algorithm string, q tuner.Query, s shape, bytes float64, local Tier, tiers []Tier) *plan {
	scale := timeScale(local, tiers)
	profile := scaledProfile(local, q.Hosts, scale)
	profile.Cores = q.Ranks
	for _, tier := range tiers {
		q.Tiers = append(q.Tiers, tuner.Tier{Domains: tier.Domains, LatencyUS: tier.LatencyUS * scale, GBPerS: tier.GBPerS / scale})
	}
	if len(tiers) > 0 {
		q.NICs = s.nics(q.Tiers[0].GBPerS)
	}
	q.Network = profile.NewNetwork(&q, nil, nil)

	repeats := max(1, bytes/maxTunedBytes) // extrapolates from q.Bytes
	scaledNS := float64(profile.Estimate(&q, algorithm))
	p := &plan{algorithm: algorithm, seconds: repeats * scaledNS / scale / 1e9}
	for i, tier := range tiers {
		sent := float64(q.Network.Traffic(&q, algorithm, i))
		p.busy = append(p.busy, repeats*sent/(tier.GBPerS*1e9))
	}

	switch {
	case len(tiers) < 2:
	case algorithm == tuner.HalvingDoubling:
		p.stall = uplinkStall(s, tiers, p.busy, 1)
	case algorithm == tuner.HierarchicalSites:
		p.stall = uplinkStall(s, tiers, p.busy, windowGain(&q, bytes/float64(q.Ranks), tiers))
	}
	p.seconds += p.stall
	return p
}

// A window's part of a chunk has up to four sub-chunks, and the first can cross the uplink while the others are still
// being reduced. The uplink therefore waits less than uplinkStall would otherwise estimate. exposedShare is the share of
// that wait that remains. It was fitted to measurements on racks of three and four hosts, and applies only to plans whose
// windows do not wait for another site.
const exposedShare = 0.75

// windowGain estimates the factor by which the windows of the algorithm hierarchical-sites shorten the wait of an
// uplink, given the bytes of one chunk.
//
// A window is a part of every chunk, and runs as a small collective of its own. Package pipeline aims for four windows, but
// keeps a window's part of each chunk between 128 KiB and 1 MiB.
//
// In some plans, each window waits for data that the previous one has sent to another site; see
// [schedule.Schedule.StallsBetweenSites]. The pipeline then makes a window's part so large that it takes eight latencies
// to send, or has 4 MiB. However many such windows there are, each overlaps only with its neighbor.
func windowGain(q *tuner.Query, chunkBytes float64, tiers []Tier) float64 {
	window := min(max(chunkBytes/4, 128<<10), 1<<20)
	if !q.Network.StallsBetweenSites(q) {
		return max(chunkBytes/window, 1) / exposedShare
	}

	var unknownRate tuner.Path // as in Topology.path
	inTransit := unknownRate.BytesIn(longestRoundTrip(tiers) / 2)
	window = max(window, min(8*float64(inTransit), 4<<20))
	return min(max(chunkBytes/window, 1), 2)
}

// uplinkStall returns the seconds by which a plan takes longer than its busiest link transmits, because its
// uplinks have to wait for data. busy holds the transmission time of each tier.
//
// A ring uses all links at once, so its busiest link determines its time. Other algorithms first reduce
// within each domain, such as a rack, and the uplink is idle until those rounds have produced something to
// send. The estimate adds half of the time of those rounds to the uplink's time, because each round passes on
// only half of the data that the previous one delivered. This approximation was chosen to match measurements
// on racks of two and four hosts.
//
// One half of that wait is at the start, until the sending domain has reduced. The other half is at the end, until the
// receiving domain has distributed the results. The longest wait is thus between the two largest domains. A domain
// with a single NIC adds nothing to it.
//
// If the plan runs as several overlapping windows, the uplink waits only at the start of the first window and
// at the end of the last. gain is the factor by which that shortens the wait; see windowGain. It is 1 for a plan
// without windows.
func uplinkStall(s shape, tiers []Tier, busy []float64, gain float64) float64 {
	busiest := slices.Max(busy)
	longest := busiest
	for i := 1; i < len(tiers); i++ {
		most, second := s.mostNICs(tiers[i].Domains)

		// Find the time that a NIC of the largest domain spends on traffic within that domain. That is its total time,
		// minus its share of the bytes that leave the domain through the uplink.
		domainGBPerS := float64(most) * tiers[0].GBPerS
		within := busy[0] - busy[i]*tiers[i].GBPerS/domainGBPerS

		withinSecond := within
		if second < most {
			withinSecond *= ringShare(second) / ringShare(most)
		}
		meanWithin := (within + withinSecond) / 2
		longest = max(longest, busy[i]+meanWithin/2/gain)
	}
	return longest - busiest
}

// ringShare returns the share of the data that each of n members of a ring sends in one phase.
func ringShare(n int) float64 { return float64(n-1) / float64(n) }

// hosts returns the sizes of the sets of ranks that can access each other's memory.
func (t *Topology) hosts(s shape, what query) (hosts []int) {
	nvlink := t.usesNVLink(what.nvlink)
	for i, n := range s {
		sameNVLinkDomain := i > 0 && n.level < t.nicLevel() // as the previous node

		switch {
		case nvlink && sameNVLinkDomain:
			hosts[len(hosts)-1] += n.ranks
		case nvlink || what.ranksPerPod == 0:
			hosts = append(hosts, n.ranks)
		default: // each pod is a host
			for left := n.ranks; left > 0; left -= what.ranksPerPod {
				hosts = append(hosts, min(left, what.ranksPerPod))
			}
		}
	}
	return hosts
}

// usesNVLink reports whether a job with the given Job.MultiNodeNVLink communicates over NVLink between nodes.
func (t *Topology) usesNVLink(multiNode bool) bool { return multiNode && t.nicLevel() > 1 }

// nics distributes the ranks of each node over its NICs. A gbPerS of 0 leaves their rate to the profile.
func (s shape) nics(gbPerS float64) (nics []tuner.NIC) {
	first := 0 // ID of the node's first NIC
	for _, n := range s {
		for rank := range n.ranks {
			id := first + rank*n.nics/n.ranks
			nics = append(nics, tuner.NewNIC(id, 8*gbPerS)) // in Gbit/s
		}
		first += n.nics
	}
	return nics
}

// defaultAlgorithm returns the algorithm that a real group would select if it knows its NICs and locations,
// but has no profile from "arbench tune". It assumes RDMA if a node uses several NICs, and TCP otherwise.
func (t *Topology) defaultAlgorithm(q tuner.Query, s shape, tiers []Tier) string {
	if len(tiers) > 0 {
		if slices.ContainsFunc(s, func(n shapeNode) bool { return n.nics > 1 }) {
			q.NICs = s.nics(0)
		} else {
			q.Path = t.path(s.commonLevel(), tiers)
		}
		for _, tier := range tiers[1:] {
			q.Uplinks = append(q.Uplinks, tier.Domains)
		}
	}

	profile := tuner.Default()
	profile.Cores = q.Ranks
	q.Bytes = tuner.SizeClass(q.Bytes)
	choice, _ := profile.Choose(q) // cannot fail: every collective has an algorithm for any group
	return choice.Algorithm
}

// path returns what Join would learn about the TCP network of a job whose ranks share a domain of the level
// common. It leaves the rate unknown, as it is for a virtual NIC, which does not report one.
func (t *Topology) path(common int, tiers []Tier) tuner.Path {
	among := func(levels []Level) func(string) bool {
		return func(name string) bool {
			return slices.ContainsFunc(levels, func(l Level) bool { return l.Name == name })
		}
	}
	located := t.levels[:len(t.levels)-1] // a location omits the cluster
	spans := among(located[:common])
	shares := among(located[common:])
	distance := tuner.DistanceOf(spans, shares)

	return tuner.Path{Distance: distance, RoundTrip: longestRoundTrip(tiers)}
}

// longestRoundTrip returns the round-trip time of the tier with the longest latency.
func longestRoundTrip(tiers []Tier) time.Duration {
	roundTrip := time.Nanosecond // zero would mean unknown
	for _, tier := range tiers {
		roundTrip = max(roundTrip, time.Duration(2*tier.LatencyUS*float64(time.Microsecond)))
	}
	return roundTrip
}

// localLink returns the costs of the transfers that do not cross a NIC.
func (t *Topology) localLink(s shape, what query, q *tuner.Query) Tier {
	level := 0
	if t.usesNVLink(what.nvlink) {
		level = min(s.commonLevel(), t.nicLevel()-1)
	}
	link := t.levels[level].tier(what.bytes / float64(q.Ranks))

	// Pods on one node share no memory. They use TCP or loop back through the NIC, whichever is faster.
	if severalPodsOnNode := len(q.Hosts) > len(s); severalPodsOnNode {
		tcpGBPerS := psPerByteAt1GBPerS / float64(tuner.Default().Loopback.PSPerByte)
		link.GBPerS = min(link.GBPerS, max(tcpGBPerS, t.NIC().GBPerS))
	}
	return link
}

const (
	psPerByteAt1GBPerS = 1000
	maxTunedPSPerByte  = 100_000 // the highest cost that the tuner accepts
)

// timeScale returns a factor by which all times are multiplied before they go to the tuner, and divided
// afterward. The tuner counts whole picoseconds per byte. NVLink takes about one picosecond per byte, so
// rounding would distort its cost. The factor is the largest one possible: it gives the slowest link the
// highest cost that the tuner accepts.
func timeScale(local Tier, tiers []Tier) float64 {
	slowest := local.GBPerS
	for _, tier := range tiers {
		slowest = min(slowest, tier.GBPerS)
	}
	return maxTunedPSPerByte / psPerByteAt1GBPerS * slowest
}

// scaledProfile returns a profile whose links are scale times as slow as local. hosts holds the number
// of ranks on each host.
func scaledProfile(local Tier, hosts []int, scale float64) *tuner.Profile {
	link := tuner.Link{
		LatencyNS: int64(local.LatencyUS * 1000 * scale),
		PSPerByte: int64(math.Round(psPerByteAt1GBPerS * scale / local.GBPerS)),
	}
	p := &tuner.Profile{Shared: link, Loopback: link, Network: link}

	// For shared memory, the tuner charges a rank for all of the data, including its own part, which crosses no
	// link. Lower the cost per byte by that part.
	p.Shared.PSPerByte -= link.PSPerByte / int64(slices.Max(hosts))
	return p
}
