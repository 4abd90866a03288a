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

// Variants of the AllReduce of HierarchicalSites, which follow the sites only to distribute the results.
const (
	sitesWithRingOrder   = "hierarchical-sites-ring"    // has the bits of Hierarchical
	sitesWithByHostOrder = "hierarchical-sites-by-host" // has the bits of hierarchicalByHost
)

// minSiteShare is the size of a call, in bytes per host, from which known sites determine the order of its reduction.
//
// For a small call, the round trips choose between a ring and a pairwise exchange, which give the same bits.
// HierarchicalSites gives other bits, so selecting it rules out the pairwise exchange even where the latency
// turns out to be long. It is therefore selected only for calls that keep a ring busy on a typical cloud
// network, which carries about minSiteShare bytes in one latency.
const minSiteShare = 128 << 10

// maxSiteChunks limits the total number of chunks in the shards that one rank owns, in an AllReduce with
// HierarchicalSites. The rank may have to hold a window of all these chunks in scratch memory. The more chunks
// there are, the smaller the sub-chunks must be. At this limit, they have 16 KiB.
const maxSiteChunks = 256

// A siteMap holds the sites that HierarchicalSites follows.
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

// followsSites reports whether the named plan is that of HierarchicalSites or one of its variants.
func followsSites(plan string) bool { return strings.HasPrefix(plan, HierarchicalSites) }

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
	case q.NICs != nil:
		return "is not selected automatically with RDMA"
	}
	return ""
}

// sitesPlan returns the name of the plan with which HierarchicalSites runs q. If the sites are known only from
// round trips, they must not affect the order of a reduction, so the plan then reduces around the plain ring.
func (q *Query) sitesPlan() string {
	switch {
	case !q.Network.sites.timed || !q.orderAffectsResult():
		return HierarchicalSites
	case q.Collective.Replicates():
		return sitesWithRingOrder
	default: // a ReduceScatter distributes nothing
		return Hierarchical
	}
}

// sitesPlanLike returns the plan of HierarchicalSites that computes the same bits as the given plan of a ring, or "" if
// there is none.
func (q *Query) sitesPlanLike(ring string) string {
	oneRankPerHost := len(q.Hosts) == q.Ranks
	switch {
	case !q.orderAffectsResult():
		return HierarchicalSites
	case !q.Collective.Replicates():
		return ""
	case ring == hierarchicalByHost:
		return sitesWithByHostOrder
	case ring == Hierarchical || oneRankPerHost:
		return sitesWithRingOrder
	}
	return ""
}

// maxLossBetweenRacks limits the factor by which a plan that follows racks may raise the traffic of a host. A
// ring sends no more through a rack's uplink than through one host's link, so that uplink is rarely its
// bottleneck, and relieving it is worth little. Between zones there is no such limit, because clouds charge for
// each byte that crosses zones.
const maxLossBetweenRacks = 1.1

// savesOnUplinks reports whether plan, which follows the sites, should be preferred on n to a single ring of
// hosts.
//
// The tuner does not know whether an uplink is the bottleneck. If one is, the plan gains the factor by which it
// lowers the traffic on that uplink. If none is, the plan may lose a little, because the hosts of a large site
// send more than in a ring. The plan is preferred if the gain exceeds both that loss and the error of the
// model.
func (n *Network) savesOnUplinks(q *Query, plan string) bool {
	gain, loss := 1.0, 1.0
	for level := range n.levels {
		withSites := float64(n.Traffic(q, plan, level))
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
