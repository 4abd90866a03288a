package bootstrap

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/sites"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/report/cause"
)

// A pathReport is what a rank publishes about its connections to other hosts. Zero means unknown.
type pathReport struct {
	RoundTrip time.Duration `json:"t,omitempty"` // the longest
	GbitPerS  float64       `json:"r,omitempty"`
	// TimedHostsUS holds the round trip in microseconds to each of the rank's timedHosts.
	TimedHostsUS []int32 `json:"u,omitempty"`
}

// describePath sets cs.Path, which describes the network between the hosts, from the timings of the connections
// to peers. A subgroup has no connections yet, and takes the description from its parent.
func (cs *Connections) describePath(ctx context.Context, parent *Connections, peers []int) error {
	// All ranks take the same branches.
	switch {
	case !cs.usesNetwork():
	case parent != nil:
		cs.Path = parent.Path
		cs.Path.Sites = cs.inheritSites(parent)
	default:
		reports, err := allGather(ctx, cs, "description of the network", cs.reportPath(peers))
		if err != nil {
			return err
		}
		cs.Path = slowestPath(reports)
		cs.Path.Sites, cs.Path.WithinSite = findSites(cs.ringOfHosts(), reports)
	}

	cs.Path.Distance = tuner.OneMachine
	if cs.NumHosts() > 1 {
		cs.Path.Distance = calibration.DistanceOf(cs.Locations)
	}
	return nil
}

// usesNetwork reports whether some messages bypass shared memory. Even on one host, their path may be long.
func (cs *Connections) usesNetwork() bool {
	return cs.size() > 1 && cs.links.messages != cs.links.memory
}

// ringOfHosts returns the ranks of each host, with the hosts in the order of the ring.
func (cs *Connections) ringOfHosts() [][]int {
	return tuner.SortHosts(groupRanks(cs.members, (*member).machine), cs.RingOrder)
}

// timedHosts returns the hosts to which host measures the round-trip time. Hosts are numbered by their position
// on the ring, and hosts is their number. The relation is symmetric: if A times B, then B times A.
//
// The timings serve to find sites, which are sets of hosts that are close to each other, such as zones. Timing
// only the ring neighbors would not do. If the hosts alternate between two sites (A B A B), all neighbors are
// far apart, and the group looks like one site with long round trips. The distances 1 to 4 cover all pairs of
// up to 9 hosts, and up to 4 sites that alternate. The distances 8, 16 and so on find sites that alternate in
// blocks of several hosts.
func timedHosts(host, hosts int) []int {
	const allDistancesUpTo = 4

	var timed []int
	for distance := 1; 2*distance <= hosts; {
		timed = append(timed, (host+distance)%hosts, (host+hosts-distance)%hosts)
		if distance < allDistancesUpTo {
			distance++
		} else {
			distance *= 2
		}
	}
	return slices.Compact(timed)
}

// timedPeers returns the ranks to which this rank measures the round-trip time in order to find sites. Only the
// first rank of each host measures, and its peers are the first ranks of the timedHosts. With RDMA, the result
// is empty, because only the control connections could be timed, and they say nothing about the fabric.
func (cs *Connections) timedPeers() []int {
	hosts := cs.ringOfHosts()
	own := slices.IndexFunc(hosts, func(ranks []int) bool { return ranks[0] == cs.rank() })
	if own < 0 || len(hosts) <= 2 || cs.NICs != nil {
		return nil
	}

	var peers []int
	for _, host := range timedHosts(own, len(hosts)) {
		peers = append(peers, hosts[host][0])
	}
	return peers
}

// reportPath returns this rank's measurements of the connections to peers. It sends nothing, because the
// transport has already timed the handshakes and the test messages.
func (cs *Connections) reportPath(peers []int) pathReport {
	describer, ok := cs.Transport.(extension.PathDescriber)
	if !ok {
		return pathReport{}
	}

	report := pathReport{GbitPerS: describer.LinkRate()}
	for _, peer := range peers {
		report.RoundTrip = max(report.RoundTrip, describer.RoundTrip(peer))
	}
	for _, peer := range cs.timedPeers() {
		report.TimedHostsUS = append(report.TimedHostsUS, int32(describer.RoundTrip(peer).Microseconds()))
	}
	return report
}

// slowestPath combines the reports of all ranks. The rate is unknown unless all of them know theirs.
func slowestPath(reports []pathReport) tuner.Path {
	path := tuner.Path{GbitPerS: reports[0].GbitPerS}
	for _, r := range reports {
		path.RoundTrip = max(path.RoundTrip, r.RoundTrip)
		path.GbitPerS = min(path.GbitPerS, r.GbitPerS)
	}
	return path
}

// findSites returns the values of tuner.Path.Sites and WithinSite, given the result of ringOfHosts.
func findSites(hosts [][]int, reports []pathReport) (ofRank tuner.Uplink, withinSite time.Duration) {
	links := measuredRoundTrips(hosts, reports)
	ofHost := sites.Find(len(hosts), links)

	var near []time.Duration
	for _, l := range links {
		if ofHost == nil || ofHost[l.A] == ofHost[l.B] {
			near = append(near, l.RoundTrip)
		}
	}
	if len(near) > 0 {
		slices.Sort(near)
		withinSite = near[len(near)/2]
	}
	if ofHost == nil {
		return nil, withinSite
	}

	ofRank = make(tuner.Uplink, len(reports))
	for host, ranks := range hosts {
		for _, rank := range ranks {
			ofRank[rank] = ofHost[host]
		}
	}
	return ofRank, withinSite
}

// measuredRoundTrips returns the known round trips between the hosts. Most links appear twice, with the timing of each end.
func measuredRoundTrips(hosts [][]int, reports []pathReport) []sites.Link {
	var links []sites.Link
	for host, ranks := range hosts {
		timings := reports[ranks[0]].TimedHostsUS
		for i, other := range timedHosts(host, len(hosts)) {
			if i < len(timings) && timings[i] > 0 {
				links = append(links, sites.Link{A: host, B: other, RoundTrip: time.Duration(timings[i]) * time.Microsecond})
			}
		}
	}
	return links
}

// inheritSites returns the site that each rank has in parent, or nil if that is the same for all.
func (cs *Connections) inheritSites(parent *Connections) tuner.Uplink {
	if parent.Path.Sites == nil {
		return nil
	}

	siteOf := map[string]int{}
	for rank, site := range parent.Path.Sites {
		siteOf[parent.members[rank].ID] = site
	}
	ofRank := make(tuner.Uplink, cs.size())
	for rank := range ofRank {
		ofRank[rank] = siteOf[cs.members[rank].ID]
	}

	if slices.Min(ofRank) == slices.Max(ofRank) {
		return nil
	}
	return ofRank
}

// howToLabelSites is the fix for both warnings about sites.
const howToLabelSites = "set RINGO_PLACE=zone=NAME on each host, under ssh or Slurm in a script that starts the program; " +
	"on Kubernetes, set RINGO_NODE from spec.nodeName and let the pods read nodes; or run arbench tune and set RINGO_PROFILE"

// warnOfSites warns if the round trips show that the hosts are in several sites, but the ring order or the
// ranks' locations do not reflect that. The group does not adapt by itself. The order of a reduction affects
// how its result is rounded, so it must not depend on timings, which vary from run to run.
func (cs *Connections) warnOfSites() {
	if cs.Path.Sites == nil {
		return
	}
	ring := tuner.SitesOfHosts(cs.Path.Sites, cs.ringOfHosts())

	ranksOf := make([][]int, slices.Max(ring)+1)
	for rank, site := range cs.Path.Sites {
		ranksOf[site] = append(ranksOf[site], rank)
	}
	var phrases []string
	for _, ranks := range ranksOf {
		phrases = append(phrases, cs.Health.Phrase(ranks))
	}
	list := strings.Join(phrases, "; ")

	query, hosts := cs.Topology()
	switch {
	case sites.Interleaved(ring):
		fix := howToLabelSites
		if cs.cfg.RingOrder != nil { // it overrides the locations
			fix = "list the ranks of each site together in Tuning.RingOrder, or leave it nil and " + fix
		}
		cs.warnOnce(string(cause.InterleavedSites), "round trips show distinct sites, which the ring crosses more often than necessary",
			"sites", list, "crossings", sites.Crossings(ring), "necessary", len(ranksOf),
			"fix", fix, cause.InterleavedSites.Attr())
	case query.HasUnlabeledSites(hosts):
		cs.warnOnce(string(cause.UnlabeledSites), "round trips show distinct sites; with labels, large sums can send less data between them",
			"sites", list, "fix", howToLabelSites, cause.UnlabeledSites.Attr())
	}
}
