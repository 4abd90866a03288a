package tuner

import (
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/sites"
)

// HierarchicalSites is like the ring of hosts, but each chunk enters each zone or rack only once; see
// [schedule.SiteTree]. It is faster only if an uplink is the bottleneck, which the tuner cannot know without a
// profile. The tuner therefore first selects an algorithm as if HierarchicalSites did not exist. Profile.refine
// then decides whether to replace that algorithm, based on the size of the call and the traffic on the uplinks.

// minSiteShare is the size of a call, in bytes per host, from which known sites determine the order of its reduction.
//
// For a small call, the round trips choose between a ring and a pairwise exchange, which give the same bits.
// HierarchicalSites gives other bits, so selecting it rules out the pairwise exchange even where the latency
// turns out to be long. It is therefore selected only for calls that keep a ring busy on a typical cloud
// network, which carries about minSiteShare bytes in one latency.
//
// The threshold is a constant. If it depended on the measured round trip, a call near the threshold would sum
// in one order in one run, and in another order in the next.
const minSiteShare = 128 << 10

// maxSiteChunks limits the total number of chunks in the shards that one rank owns, in an AllReduce with
// HierarchicalSites. The rank may have to hold a window of all these chunks in scratch memory. The more chunks
// there are, the smaller the sub-chunks must be. At this limit, they have 16 KiB.
const maxSiteChunks = 256

// A siteMap holds the sites that HierarchicalSites and the chain of hosts follow.
type siteMap struct {
	paths []string // as in schedule.Shape.Sites; nil if there are no sites that would change the paths
	lanes int      // see schedule.SiteTree.Lanes
	timed bool     // the sites come from round trips, so they may differ in the next run
}

// knownLevels returns the levels of sites that are the same in every run, with the outermost first. It prefers those of a
// profile to those of the locations.
func (q *Query) knownLevels() []Uplink {
	if len(q.Tiers) == 0 {
		return q.Uplinks
	}

	var levels []Uplink
	for _, tier := range slices.Backward(q.Tiers[1:]) {
		levels = append(levels, tier.Domains)
	}
	return levels
}

// findSites returns the sites that plans should follow. It prefers the sites that a profile or the locations
// name. It uses the sites that the round trips show only if the named ones would leave the plain ring
// unchanged.
func findSites(q *Query, hosts [][]int) siteMap {
	if known := newSiteMap(q.knownLevels(), hosts); known.paths != nil || q.Path.Sites == nil {
		return known
	}

	measured := newSiteMap([]Uplink{q.Path.Sites}, hosts)
	if !measured.fitsScratch(q) { // a timing must not make a call fail that requests HierarchicalSites
		return newSiteMap(nil, hosts)
	}
	measured.timed = measured.paths != nil
	for rank, path := range measured.paths {
		measured.paths[rank] = schedule.TimedSite + path
	}
	return measured
}

// fitsScratch reports whether the sites are within maxSiteChunks on the hosts of q.
func (m *siteMap) fitsScratch(q *Query) bool {
	shardsPerRank := slices.Max(q.Hosts) / slices.Min(q.Hosts)
	return m.lanes*shardsPerRank <= maxSiteChunks
}

// newSiteMap returns the sites that the levels describe, the outermost of which comes first.
func newSiteMap(levels []Uplink, hosts [][]int) siteMap {
	if len(levels) == 0 {
		return siteMap{lanes: len(hosts)}
	}

	paths := make([]string, len(levels[0]))
	names := make([]string, len(levels))
	for rank := range paths {
		for i, domains := range levels {
			names[i] = strconv.Itoa(domains[rank])
		}
		paths[rank] = strings.Join(names, "/")
	}

	tree := schedule.NewSiteTree(&schedule.Shape{Hosts: hosts, Sites: paths})
	if tree.Flat() {
		return siteMap{lanes: len(hosts)}
	}
	return siteMap{paths: paths, lanes: tree.Lanes()}
}

// HasUnlabeledSites reports whether the round trips show sites that no location or profile names, so that
// naming them would improve the plans. That includes the case in which the locations name only racks, but the
// round trips show zones of several racks. hosts lists the ranks of each host.
func (q *Query) HasUnlabeledSites(hosts [][]int) bool {
	// A user who has named the zones knows best, even if some of them are too close for the round trips to tell apart.
	if q.Path.Sites == nil || q.Path.Distance == SeveralZones || q.NICs != nil {
		return false
	}

	timed := SitesOfHosts(q.Path.Sites, hosts)
	agrees := func(level Uplink) bool { return sites.Agree(timed, SitesOfHosts(level, hosts)) }
	return sites.Count(timed) > 1 && !slices.ContainsFunc(slices.Concat(q.Uplinks, q.knownLevels()), agrees)
}

// SiteOf returns the sites of rank as in [schedule.Shape.Sites], or "" if plans do not follow any.
func (n *Network) SiteOf(rank int) string {
	if n.sites.paths == nil {
		return ""
	}
	return n.sites.paths[rank]
}

// StallsBetweenSites returns [schedule.Schedule.StallsBetweenSites] for the plan of HierarchicalSites.
func (n *Network) StallsBetweenSites(q *Query) bool {
	sched, err := schedule.Lookup(q.Collective, HierarchicalSites, n.Shape(HierarchicalSites, q.Root))
	return err == nil && sched.StallsBetweenSites() // compiling the plan reports the error
}

// hasMeasuredSites reports whether a profile gives the sites and the rates of their uplinks. HierarchicalSites then
// competes by its estimate.
func (q *Query) hasMeasuredSites() bool { return len(q.Tiers) > 0 && !q.Network.sites.timed }

// sitesExclusion is the part of exclusionReason that concerns HierarchicalSites.
func sitesExclusion(q *Query) string {
	found := &q.Network.sites
	requested := q.Algorithm == HierarchicalSites
	switch {
	case !found.fitsScratch(q):
		return "is limited to " + strconv.Itoa(maxSiteChunks) + " hosts, or fewer if the sites or the hosts differ in size"
	case requested:
		return ""
	case found.paths == nil:
		return "has no advantage unless the hosts are in several zones or racks"
	case q.NICs != nil: // there are no measurements of the plan with RDMA
		return "is not selected automatically with RDMA"
	}
	return ""
}

// sitesPlan returns the name of the plan with which HierarchicalSites runs q. Sites that are known only from round
// trips must not affect the order of a reduction, so such a call runs on a single ring of hosts.
func (q *Query) sitesPlan() string {
	if q.Network.sites.timed && q.orderAffectsResult() {
		return Hierarchical
	}
	return HierarchicalSites
}

// maxLossBetweenRacks limits the factor by which a plan that follows racks may raise the traffic of a host. A
// ring sends no more through a rack's uplink than through one host's link, so that uplink is rarely its
// bottleneck, and relieving it is worth little. Between zones there is no such limit, because clouds charge for
// each byte that crosses zones.
const maxLossBetweenRacks = 1.1

// savesOnUplinks reports whether HierarchicalSites should be preferred on n to a single ring of hosts.
//
// The tuner does not know whether an uplink is the bottleneck. If one is, the plan gains the factor by which it
// lowers the traffic on that uplink. If none is, the plan may lose a little, because the hosts of a large site
// send more than in a ring. The plan is preferred if the gain exceeds both that loss and the error of the
// model. For example, in an AllReduce between sites of 3 and 2 hosts, the uplink carries 1.6 times less and the
// busiest host 1.04 times more, so the plan is preferred.
func (n *Network) savesOnUplinks(q *Query) bool {
	gain, loss := 1.0, 1.0
	for level := range n.levels {
		withSites := float64(n.Traffic(q, HierarchicalSites, level))
		withRing := float64(n.Traffic(q, Hierarchical, level))
		if withSites > 0 && withRing > 0 {
			gain = max(gain, withRing/withSites)
			loss = max(loss, withSites/withRing)
		}
	}

	if loss > maxLossBetweenRacks && q.Path.Distance != SeveralZones {
		return false
	}

	return gain > max(loss, 1+modelErrorPercent/100.0)
}

// burstDivisor bounds the time that an AllGather with HierarchicalSites loses at its start, as 1/burstDivisor of the
// time of its transfers. All hosts of a site begin by sending their own blocks to another site at once. While these
// blocks queue at the uplink, the hosts receive less than their links could carry.
const burstDivisor = 8

// isSafeGuess reports whether HierarchicalSites is about as fast as a single ring of hosts even if the uplinks
// of n are no bottleneck. That is required if only the round trips show the sites, because the user has then
// not asked for less traffic between them. Between the regions of a cloud, the uplink is often faster than a
// host's link, and a user who has set nothing should not pay for the guess.
//
// An AllGather that follows the sites crosses between them fewer times than a ring, which saves at least one
// latency. The guess is safe if that saving outweighs the burst at the start and any additional bytes, at each
// rate that the links may have. For example, eight hosts in two sites are 25 ms apart, and their links may be
// as slow as 100 Mbit/s. A ring then sends 4 MiB in 294 ms. The burst may add 37 ms, and the latency saves 25
// ms, so the call takes at most 4% longer. A call of 16 MiB might take 10% longer, and stays on the ring. So
// does a call of 5 MiB. If the links are known to have 10 Gbit/s, the limit lies between 28 and 32 MiB. The
// estimate ignores limits on single connections and small switch buffers, with which the call can be slower
// than a ring.
//
// No guess is safe for a reduction, for blocks that differ in size, or for more than two sites. These can lose
// more, because a plan that follows sites has costs that a ring lacks:
//
//   - A host sends to several peers, and the transport must find the best number of sockets for each of them.
//   - Several hosts send to one host at once, which overflows a switch with small buffers.
//   - If the sites differ in size, some hosts send more than in a ring.
//   - All hosts of a site send to the uplink at once. While their data waits in its queue, the links of the
//     receivers are partly idle.
//
// A reduction could keep the bits of the ring by reducing around the plain ring, and following the sites only
// to distribute the results. That would send up to a quarter less through the uplinks. But it has all the costs
// above, and loses to the ring if each connection is limited or the switch has small buffers.
func (n *Network) isSafeGuess(q *Query) bool {
	if q.Collective.Reduces() || q.Uneven || n.StallsBetweenSites(q) { // an AllGather stalls with more than two sites
		return false
	}

	const ofHosts = 0 // the level
	withSites := n.Traffic(q, HierarchicalSites, ofHosts)
	withRing := n.Traffic(q, Hierarchical, ofHosts)

	isSlowerOn := func(link Link) bool {
		sitesNS := psToNS(withSites+withSites/burstDivisor, link.PSPerByte)
		ringNS := psToNS(withRing, link.PSPerByte)
		return sitesNS > tieLimit(ringNS)+link.LatencyNS
	}
	return !slices.ContainsFunc(n.links, isSlowerOn)
}
