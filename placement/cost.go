package placement

import (
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// Placement maps each rank to its node, as an index into [Topology.Nodes].
type Placement []int

// Cost is the prediction for the communication of one step on an otherwise idle network.
type Cost struct {
	// Algorithm is the algorithm that a group with the default configuration selects. It is empty
	// for a single rank. With Job.Groups, it is that of the collective that takes the most time.
	Algorithm string
	// Seconds is the time of the AllReduce. With Job.Groups, it is the time of all operations that
	// computing does not hide. In both cases, [Job.StepTime] turns it into the time of a step.
	Seconds float64

	links []linkUse
	stall float64 // of a single collective; see uplinkStall
}

// linkUse describes a job's use of a node's NICs or of an uplink.
type linkUse struct {
	id          int
	busy        float64 // seconds per step
	used, total int     // NICs; both are 1 for an uplink
}

// Links returns the IDs of the NICs and uplinks in use. Jobs contend only if they share an ID.
func (c *Cost) Links() []int {
	ids := make([]int, len(c.links))
	for i, l := range c.links {
		ids[i] = l.id
	}
	return ids
}

// AllReduce predicts the cost of one step's communication if j runs with placement p. That is the AllReduce
// of j, or the operations of j.Groups. j must be valid. The prediction assumes that the ranks know their
// locations; the package documentation describes the model.
//
// The number of ranks is len(p), whatever j.Ranks says. If the two differ and [Job.FixedSize] is true, the
// job cannot run with p, and Seconds is +Inf. [Score] returns an error in that case.
func (t *Topology) AllReduce(p Placement, j *Job) *Cost {
	switch {
	case len(p) != j.Ranks && j.FixedSize():
		return &Cost{Seconds: math.Inf(1)}
	case len(p) == 0:
		return &Cost{}
	case len(j.Groups) > 0:
		resized := *j
		resized.Ranks = len(p)
		return t.groupsCost(p, &resized)
	}
	return t.collectiveCost(p, j.query(schedule.AllReduce, j.Bytes))
}

// collectiveCost returns the cost of one collective among all ranks of p.
func (t *Topology) collectiveCost(p Placement, q query) *Cost {
	s, nodes := t.shapeOf(p)
	plan := t.plan(s, q)
	c := &Cost{Algorithm: plan.algorithm, Seconds: plan.seconds, stall: plan.stall}

	for tier, busy := range plan.busy {
		level := t.tierDomains(tier)
		for i, n := range nodes {
			// The nodes are in ring order, so each domain's link is added at its first node.
			entersDomain := i == 0 || s[i].level > level
			if !entersDomain {
				continue
			}

			use := linkUse{id: t.linkID(level, n), busy: busy, used: 1, total: 1}
			if tier == 0 {
				use.used, use.total = s[i].nics, t.nics(n)
			}
			c.links = append(c.links, use)
		}
	}
	return c
}

// linkID returns a unique number for the link that leads out of node's domain at level. Each level gets a
// range of len(t.nodes) numbers, which suffices because no level has more domains than there are nodes.
func (t *Topology) linkID(level, node int) int {
	return level*len(t.nodes) + int(t.domains[level][node])
}

// MinAllReduce returns the predicted time in seconds of j's AllReduce on the fewest nodes of the
// smallest domain that can hold j.Ranks ranks when the cluster is empty.
func (t *Topology) MinAllReduce(j *Job) float64 {
	// maxSlots grows with the level. A job that fits no inner level gets the last one, the cluster.
	level, _ := slices.BinarySearch(t.maxSlots[:len(t.levels)-1], j.Ranks)
	return t.spanningSeconds(level, j)
}

// spanningSeconds returns Cost.Seconds for j if its ranks are spread over one domain of level, and do not
// share a smaller domain. See spanning for the placement that it assumes.
func (t *Topology) spanningSeconds(level int, j *Job) float64 {
	s := t.spanning(level, j.Ranks)
	if len(j.Groups) == 0 {
		return t.plan(s, j.query(schedule.AllReduce, j.Bytes)).seconds
	}

	example, p := t.realize(s)
	return example.groupsCost(p, j).Seconds
}

// Traffic models contention between jobs: those that communicate at the same time share a link
// equally. It is not safe for concurrent use.
type Traffic struct {
	t *Topology
	// users is the mean number of users by link ID, in millionths. With integers, removing a job
	// restores the previous values exactly.
	users []int64
}

// NewTraffic returns a Traffic for t with no jobs.
func (t *Topology) NewTraffic() *Traffic {
	return &Traffic{t: t, users: make([]int64, len(t.levels)*len(t.nodes))}
}

// Add adds a job. share is the fraction of time, from 0 to 1, that the job spends communicating.
// Call Add with the negated share to remove the job.
func (tr *Traffic) Add(c *Cost, share float64) {
	for _, l := range c.links {
		tr.users[l.id] += millionths(share) * int64(l.used)
	}
}

// AllReduce returns c.Seconds plus the delay that other jobs cause. share is the value that was
// passed to Add for this job, or 0 if it was not added.
func (tr *Traffic) AllReduce(c *Cost, share float64) float64 {
	// The busiest link determines the time, both alone and with the other jobs.
	alone, contended := 0.0, 0.0
	for _, l := range c.links {
		own := millionths(share) * int64(l.used)
		others := float64(tr.users[l.id]-own) / 1e6
		usersPerLink := (float64(l.used) + others) / float64(l.total)

		alone = max(alone, l.busy)
		contended = max(contended, l.busy*max(1, usersPerLink))
	}
	return c.Seconds + (contended - alone)
}

// Candidates is like the function [Candidates], but appends placements that avoid domains whose uplinks other
// jobs keep busy. Best fit alone prefers racks that are already partly used. It therefore tends to put a job
// that spans racks into the same racks as other such jobs, where they all compete for the uplinks.
func (tr *Traffic) Candidates(free []int, j *Job) ([]Placement, error) {
	all, err := Candidates(tr.t, free, j)
	if err != nil {
		return nil, err
	}

	for level := tr.t.nicLevel(); level < len(tr.t.levels)-1; level++ {
		usesUplinks := func(p Placement) bool { return tr.t.CommonLevel(p) > level }
		if !slices.ContainsFunc(all, usesUplinks) {
			break
		}

		quiet, _ := Candidates(tr.t, tr.withoutBusyUplinks(free, level), j) // nil if j does not fit there
		for _, p := range quiet {
			known := slices.ContainsFunc(all, func(other Placement) bool { return slices.Equal(p, other) })
			if !known {
				all = append(all, p)
			}
		}
	}
	return all, nil
}

// busyUplink is the mean number of users above which an uplink is worth avoiding.
const busyUplink = 0.1

// withoutBusyUplinks returns a copy of free without the domains of level whose uplinks are busy.
func (tr *Traffic) withoutBusyUplinks(free []int, level int) []int {
	kept := make([]int, len(tr.t.nodes))
	for n, node := range tr.t.nodes {
		switch {
		case tr.users[tr.t.linkID(level, n)] > millionths(busyUplink):
			kept[n] = 0
		case free == nil: // the cluster is empty
			kept[n] = node.Slots
		default:
			kept[n] = free[n]
		}
	}
	return kept
}

func millionths(x float64) int64 { return int64(math.Round(x * 1e6)) }

// A Tier describes the links at one level of a placement, such as the NICs or the racks' uplinks.
type Tier struct {
	// Domains holds a number for each rank that identifies its domain. The ranks of a domain share its
	// link to the other domains.
	Domains []int
	// LatencyUS is the latency of a message between two domains, in microseconds.
	LatencyUS float64
	// GBPerS is the bandwidth of each domain's link, in 10^9 bytes per second.
	GBPerS float64
}

// Tiers returns the links that p crosses, NICs first, in the form that algorithm selection uses. It
// returns nil if p is empty or on a single node.
func (t *Topology) Tiers(p Placement) []Tier {
	domainsAt := func(level int) []int {
		domains := make([]int, len(p))
		for rank, node := range p {
			domains[rank] = int(t.domains[level][node])
		}
		return domains
	}
	return t.tiers(t.CommonLevel(p), domainsAt, 0)
}

// tiers returns the links within a domain of the level common, for messages of the given size.
func (t *Topology) tiers(common int, domains func(level int) []int, bytes float64) (tiers []Tier) {
	if common == 0 {
		return nil
	}

	// The NICs are a tier even if common is an NVLink level below them.
	nic := t.nicLevel()
	outermost := max(common, nic)
	for i, l := range t.levels[nic : outermost+1] {
		tier := l.tier(bytes)
		tier.Domains = domains(t.tierDomains(i))
		tiers = append(tiers, tier)
	}
	return tiers
}

// tier returns the latency and bandwidth of l for messages of the given size. If l has measured Times, they
// come from a straight line through the times for 0 bytes and for that size. Without measurements, or if the
// second time is not longer than the first, they are l.LatencyUS and l.GBPerS.
func (l *Level) tier(bytes float64) Tier {
	latency, total := l.seconds(0), l.seconds(bytes)
	if len(l.Times) < 2 || total <= latency {
		return Tier{LatencyUS: l.LatencyUS, GBPerS: l.GBPerS}
	}
	return Tier{LatencyUS: latency * 1e6, GBPerS: bytes / (total - latency) / 1e9}
}

// tierDomains returns the level at which each domain has one link of the given tier. Tier 0 consists of the
// NICs, which belong to the nodes (level 0). With the levels node, rack and cluster, tier 1 consists of the
// uplinks, which belong to the racks (level 1). NVLink levels have no tier, and shift the levels of the
// uplinks outward.
func (t *Topology) tierDomains(tier int) int {
	if tier == 0 {
		return 0
	}
	return t.nicLevel() + tier - 1
}

// NIC returns the level that describes the NICs.
func (t *Topology) NIC() Level { return t.levels[t.nicLevel()] }

// nicLevel returns the index of the level that describes the NICs.
func (t *Topology) nicLevel() int {
	level := 1
	for level < len(t.levels)-1 && t.levels[level].NVLink {
		level++
	}
	return level
}

func (t *Topology) nics(node int) int { return max(t.nodes[node].NICs, 1) }

// sharedLevel returns the innermost level at which nodes u and v share a domain.
func (t *Topology) sharedLevel(u, v int) int {
	level := 0
	for t.domains[level][u] != t.domains[level][v] {
		level++
	}
	return level
}

// CommonLevel returns the index of the innermost level at which all ranks share a domain.
func (t *Topology) CommonLevel(p Placement) int {
	level := 0
	for _, n := range p {
		level = max(level, t.sharedLevel(p[0], n))
	}
	return level
}
