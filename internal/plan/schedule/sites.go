package schedule

import (
	"iter"
	"slices"
	"strings"
)

// A SiteTree determines the path of a chunk through all hosts, so that the chunk enters and leaves each site only once.
// A site is a set of hosts that share an uplink, such as a zone or a rack. Sites can be nested.
//
// Without sites, the hosts form one ring, and a reduction starts after the host that finishes the chunk. With sites, the
// same rule applies at every level. The hosts of each site form a ring, which reduces the chunk into one of them: the
// site's gateway for that chunk. The gateways of the sites form a ring in turn. This is the two-dimensional torus of
// Mikami et al. ("ImageNet/ResNet-50 training in 224 seconds", 2018) and of Cho et al. ("BlueConnect", 2019).
//
// For example, hosts 0 to 2 are in one site and hosts 3 to 5 in another. Host 4 finishes a chunk, for which host 1 is
// the gateway of the other site. Only one message of each phase crosses the uplinks:
//
//	reduction              distribution
//
//	2 → 0 → 1              0 ← 1 ← 2
//	        ↓                      ↑
//	5 → 3 → 4              5 ← 3 ← 4
//
// Each chunk has a lane, which is a number that selects its gateways. The chunks of a plan have different lanes, so all
// hosts take turns as gateways, and each sends about as many bytes as in a single ring.
//
// Messages between two ranks are delivered in order. If both phases used the same pairs of ranks, the partial
// results of the next sub-chunks would have to wait behind a result that has yet to come back from the other
// site. The distribution therefore runs around the rings in the opposite direction, and enters a site at the
// host after the gateway.
type SiteTree struct {
	root   *site
	places []place // by host
	flat   bool
}

// A site is a node of a SiteTree. Each leaf is one host.
type site struct {
	members []*site // the sites or hosts in it, in the order of the ring; nil for a leaf
	host    int     // of a leaf
}

// A place locates a host in a SiteTree.
type place struct {
	levels []membership // outermost first
	// The host finishes the chunks whose lane is firstLane plus a multiple of period.
	firstLane, period int
}

// A membership says which member of a site contains a host.
type membership struct {
	*site
	index int
}

// NewSiteTree returns the tree that s.Sites describes, given the hosts of s. A host is in the sites of its first rank.
func NewSiteTree(s *Shape) *SiteTree { return newSiteTree(s.Hosts, s.Sites) }

// newSiteTree returns a tree without sites if sites is nil.
func newSiteTree(hosts [][]int, sites []string) *SiteTree {
	t := &SiteTree{root: &site{}, places: make([]place, len(hosts))}

	type key struct {
		parent *site
		name   string
	}
	known := map[key]*site{}
	for host, ranks := range hosts {
		parent := t.root
		if sites != nil {
			for name := range strings.SplitSeq(sites[ranks[0]], "/") {
				k := key{parent: parent, name: name}
				if known[k] == nil {
					known[k] = &site{}
					parent.members = append(parent.members, known[k])
				}
				parent = known[k]
			}
		}
		parent.members = append(parent.members, &site{host: host})
	}

	t.locate(t.root, place{period: 1})
	t.flat = !slices.ContainsFunc(t.places, place.isOnSeveralRings)
	return t
}

// appendHosts appends the hosts in s, member by member.
func (s *site) appendHosts(hosts []int) []int {
	if s.members == nil {
		return append(hosts, s.host)
	}
	for _, member := range s.members {
		hosts = member.appendHosts(hosts)
	}
	return hosts
}

// locate sets the places of the hosts in s, which is itself at the given place.
func (t *SiteTree) locate(s *site, at place) {
	if s.members == nil {
		t.places[s.host] = at
		return
	}

	// A lane is a mixed-radix number with one digit for each level, which selects a member of the site at that
	// level. The outermost level has the least significant digit.
	for i, member := range s.members {
		t.locate(member, place{
			levels:    append(slices.Clip(at.levels), membership{site: s, index: i}),
			firstLane: at.firstLane + i*at.period,
			period:    at.period * len(s.members),
		})
	}
}

// maxEvenLanes is the number of lanes up to which Lanes adds more, only so that all hosts of a site are
// gateways equally often. More lanes would make the chunks too small. And in large sites, one lane more or less
// changes a host's load very little.
const maxEvenLanes = 64

// Lanes returns the number of lanes of a plan. There are enough for every host to be a gateway, and for all
// outermost sites to finish an equal share of the chunks. That is the number of hosts if all sites of a level
// are equally large, and otherwise more.
//
// For example, sites of 3, 2 and 2 hosts need at least 9 lanes. But then one host of a small site would be the gateway of
// twice as many chunks as the other. With 18 lanes, all hosts of a site have the same number.
func (t *SiteTree) Lanes() int {
	least := 0
	for _, at := range t.places {
		least = max(least, at.period)
	}

	for lanes := least; lanes <= maxEvenLanes; lanes += least {
		isUneven := func(at place) bool { return lanes%at.period != 0 }
		if !slices.ContainsFunc(t.places, isUneven) {
			return lanes
		}
	}
	return least
}

// Flat reports whether the paths are those of a single ring. That is the case if all hosts are in the same sites, or if
// each is in a site of its own.
func (t *SiteTree) Flat() bool { return t.flat }

// outerSites returns the number of sites at the outermost level that has more than one.
func (t *SiteTree) outerSites() int {
	s := t.root
	for len(s.members) == 1 {
		s = s.members[0]
	}
	return len(s.members)
}

// isOnSeveralRings reports whether the host has neighbors at more than one level.
func (at place) isOnSeveralRings() bool {
	rings := 0
	for _, level := range at.levels {
		if len(level.members) > 1 {
			rings++
		}
	}
	return rings > 1
}

// maxBlockParts limits the product of the number of hosts and the number of parts per block. With more than 32
// hosts, blocks therefore stay whole. A host may then receive one block more than in a ring, but that is at
// most 3% of its traffic.
const maxBlockParts = 64

// blockParts returns the number of parts into which a plan with so many shards divides each block.
//
// Suppose that one site has three hosts and the other has two. If blocks stayed whole, only two of the three hosts would
// be gateways for the other site's blocks. The third would have to receive five blocks, where a ring sends it four.
func (t *SiteTree) blockParts(shards int) int {
	hosts := len(t.places)
	if equalSites := t.Lanes() == hosts; equalSites {
		return 1
	}

	// Add parts until those of all shards together can be dealt evenly to the gateways of each site.
	gateways := t.Lanes() / len(t.root.members)
	parts := 1
	for (parts*shards)%gateways != 0 && parts < maxBlockParts/hosts {
		parts++
	}
	return parts
}

// laneOf returns the lane of a chunk.
func (t *SiteTree) laneOf(c ringChunk) int {
	at := &t.places[c.host]
	return at.firstLane + c.turn*at.period
}

// gateway returns the host of s through which the chunks of a lane pass. The caller must have removed the
// digits of the levels above s from lane; see SiteTree.locate.
func (s *site) gateway(lane int) int {
	for s.members != nil {
		count := len(s.members)
		s = s.members[lane%count]
		lane /= count
	}
	return s.host
}

// neighbor returns the member of the site that is at distance d around its ring, for d >= -1.
func (m membership) neighbor(d int) *site {
	count := len(m.members)
	return m.members[(m.index+d+count)%count]
}

// A passage is one host's part in the path of a chunk.
type passage struct {
	from, to []int // hosts, with those of the outer levels first
	// visited holds, for each level, the number of members of the site that the chunk has passed before this host's.
	// In lexicographic order, it grows with every message of the path.
	visited []int
}

func (p *passage) reset() {
	p.from = p.from[:0]
	p.to = p.to[:0]
	p.visited = p.visited[:0]
}

// reduction sets p to host's part in the reduction of c.
func (t *SiteTree) reduction(p *passage, c ringChunk, host int) {
	p.reset()
	lane := t.laneOf(c)
	for _, level := range t.places[host].levels {
		count := len(level.members)
		last := lane % count
		lane /= count

		visited := (level.index - last - 1 + count) % count
		p.visited = append(p.visited, visited)
		if level.neighbor(0).gateway(lane) != host {
			continue
		}

		if visited > 0 {
			p.from = append(p.from, level.neighbor(-1).gateway(lane))
		}
		if visited < count-1 {
			p.to = append(p.to, level.neighbor(1).gateway(lane))
		}
	}
}

// distribution sets p to host's part in the distribution of c.
func (t *SiteTree) distribution(p *passage, c ringChunk, host int) {
	direction := -1
	if t.flat {
		direction = 1 // a single ring keeps its direction, and so needs one connection per rank
	}

	p.reset()
	lane := t.laneOf(c)
	for _, level := range t.places[host].levels {
		count := len(level.members)
		first := lane % count
		lane /= count

		// The chunk starts at the gateway of the first member, and enters all others at the gateway of the next lane.
		laneAfter := func(visited int) int { return lane + min(visited, 1) }
		visited := (direction*(level.index-first) + count) % count
		p.visited = append(p.visited, visited)

		if level.neighbor(0).gateway(laneAfter(visited)) == host {
			if visited > 0 {
				p.from = append(p.from, level.neighbor(-direction).gateway(laneAfter(visited-1)))
			}
			if visited < count-1 {
				p.to = append(p.to, level.neighbor(direction).gateway(laneAfter(visited+1)))
			}
		}
		lane = laneAfter(visited)
	}
}

// A Transfer is a message between the owners of a shard.
type Transfer struct {
	From, To int // ranks
	Chunk    int
	Final    bool // the chunk is not reduced any further
}

// Transfers yields the messages between hosts of a schedule that [Schedule.FollowsSites]. That is much faster than
// finding them among the steps of all ranks.
func (sch *Schedule) Transfers() iter.Seq[Transfer] {
	return func(yield func(Transfer) bool) {
		var p passage
		sendAll := func(c ringChunk, host int, final bool) bool {
			owners := sch.sharding.Owners
			for _, next := range p.to {
				if !yield(Transfer{From: owners[host][c.shard], To: owners[next][c.shard], Chunk: c.number, Final: final}) {
					return false
				}
			}
			return true
		}

		for _, c := range chunksOf(sch.rings) {
			for host := range sch.Hosts {
				if sch.Collective.Reduces() {
					sch.paths.reduction(&p, c, host)
					if !sendAll(c, host, false) {
						return
					}
				}
				if sch.Collective.Replicates() {
					sch.paths.distribution(&p, c, host)
					if !sendAll(c, host, true) {
						return
					}
				}
			}
		}
	}
}

// StallsBetweenSites reports whether the plan follows sites, and waits for the latency between them each time that it is
// repeated for a further part of the data. The engine calls such a part a window.
//
// A connection delivers all messages of one window before any of the next. Suppose that a site has only hosts 0 and 1, so
// that the connection from 0 to 1 serves both phases of an AllReduce. The partial sums of the second window then wait
// behind the results of the first, which have yet to come back from the other site. The same happens on a ring of three
// or more sites, where a chunk crosses between sites several times in one phase.
//
// In all other plans, the next window is under way while the previous one travels between the sites.
func (sch *Schedule) StallsBetweenSites() bool { return sch.followsSites && sch.stalls() }

// findStalls computes StallsBetweenSites, which can take milliseconds in a large group.
func (sch *Schedule) findStalls() bool {
	if sch.paths.outerSites() > 2 {
		return true
	}
	if !sch.Collective.ReplicatesReduction() {
		return false
	}

	// Shared memory has separate routes for inputs and results. Without it, two ranks of a host send each other both.
	if len(sch.Hosts) < sch.Ranks && !sch.Shared {
		return true
	}

	type connection struct{ from, to int }
	carriesResults := map[connection]bool{}
	for t := range sch.Transfers() {
		c := connection{from: t.From, to: t.To}
		if results, seen := carriesResults[c]; seen && results != t.Final {
			return true
		}
		carriesResults[c] = t.Final
	}
	return false
}
