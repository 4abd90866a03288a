package membership

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/ranklist"
)

// ErrUnreachable indicates that Locate has found broken links, and has aborted the generation.
var ErrUnreachable = errors.New("not connected to all other ranks")

// A link is a pair of ranks, the lower one first.
type link [2]int

func linkOf(a, b int) link { return link{min(a, b), max(a, b)} }

func compareLinks(a, b link) int { return slices.Compare(a[:], b[:]) }

// sortLinks puts links in order and removes the duplicates.
func sortLinks(links []link) []link {
	slices.SortFunc(links, compareLinks)
	return slices.Compact(links)
}

// containsLink reports whether links, which are in order, include l.
func containsLink(links []link, l link) bool {
	_, found := slices.BinarySearchFunc(links, l, compareLinks)
	return found
}

// maxFullMesh is the largest number of hosts or ranks of which all pairs are tested.
const maxFullMesh = 16

// forPairs calls f for pairs of the numbers below n: all of them or, if there are too many, those at
// cyclic distances that are powers of two. It may repeat a pair.
func forPairs(n int, f func(a, b int)) {
	for distance := 1; 2*distance <= n; {
		for a := range n {
			f(a, (a+distance)%n)
		}

		if n <= maxFullMesh {
			distance++
		} else {
			distance *= 2
		}
	}
}

// ranksByHost returns the ranks of each host, ordered by the lowest rank.
func (r *Record) ranksByHost() [][]int {
	var hosts [][]int
	index := map[string]int{}
	for rank, m := range r.Members {
		i, known := index[m.Host]
		if !known {
			i = len(hosts)
			index[m.Host] = i
			hosts = append(hosts, nil)
		}
		hosts[i] = append(hosts[i], rank)
	}
	return hosts
}

// linksToTest returns the links that Locate tests, in order.
//
// Up to maxFullMesh ranks test all their links. In a larger group, each rank tests the other ranks on its own
// host, and one rank on each of a logarithmic number of other hosts. That is enough to tell the fault of a
// rank from that of its host. 128 hosts with 8 ranks each test about 10,000 of their 523,776 links. The test
// can miss a broken link. That link then fails in use and becomes the suspect link of the next test, which
// always covers the suspect link and its two hosts.
func (r *Record) linksToTest() []link {
	var links []link
	add := func(a, b int) { links = append(links, linkOf(a, b)) }
	hosts := r.ranksByHost()
	addHosts := func(a, b int) {
		for i := range max(len(hosts[a]), len(hosts[b])) {
			add(hosts[a][i%len(hosts[a])], hosts[b][i%len(hosts[b])])
		}
	}

	if len(r.Members) <= maxFullMesh {
		forPairs(len(r.Members), add)
	} else {
		forPairs(len(hosts), addHosts)
		for _, ranks := range hosts {
			forPairs(len(ranks), func(a, b int) { add(ranks[a], ranks[b]) })
		}
	}

	if ends := r.SuspectLink; len(ends) == 2 && r.has(ends[0]) && r.has(ends[1]) {
		hostOf := func(rank int) int {
			return slices.IndexFunc(hosts, func(ranks []int) bool { return slices.Contains(ranks, rank) })
		}
		addHosts(hostOf(ends[0]), hostOf(ends[1]))

		// Also test each end against all ranks on the other end's host. If one end can reach none of them, that end
		// is at fault.
		for i, end := range ends {
			for _, neighbor := range hosts[hostOf(ends[1-i])] {
				add(end, neighbor)
			}
		}
	}

	links = slices.DeleteFunc(links, func(l link) bool { return l[0] == l[1] })
	return sortLinks(links)
}

// PeersToTest returns the ranks whose links to this one Locate needs to have tested.
func (g *Generation) PeersToTest() []int {
	var peers []int
	for _, l := range g.linksToTest() {
		switch g.Self {
		case l[0]:
			peers = append(peers, l[1])
		case l[1]:
			peers = append(peers, l[0])
		}
	}
	return peers
}

// A NetworkSet is a set of the networks that connect the hosts. Bit i stands for the i-th element of
// RINGO_NETWORK. A job that does not list any has only network 0.
type NetworkSet uint16

// MaxNetworks is the number of networks that a NetworkSet can hold, and AllNetworks holds them all.
const (
	MaxNetworks            = 16
	AllNetworks NetworkSet = 1<<MaxNetworks - 1
)

// Has reports whether s contains the network with the given index.
func (s NetworkSet) Has(network int) bool { return s&(1<<network) != 0 }

// A LinkFault says that the link between two ranks has not passed its test on some networks.
//
// Two ranks use their first network in place of any network that one of them does not have. If the first
// network fails, Networks therefore includes those too. For ranks with a single network, it is AllNetworks.
type LinkFault struct {
	Ends     [2]int
	Networks NetworkSet
}

// A LinkReport is what one member has found out about its links so far.
type LinkReport struct {
	Faults []LinkFault
	// Progress grows whenever the test of a link advances, and has an upper bound.
	Progress int
}

func (r *LinkReport) code(c *codec) {
	codeList(c, &r.Faults, (*LinkFault).code)
	c.int(&r.Progress)
}

func (f *LinkFault) code(c *codec) {
	networks := int(f.Networks)
	c.int(&f.Ends[0], &f.Ends[1], &networks)
	f.Networks = NetworkSet(networks)
}

// A LinkTest tests the links to PeersToTest in parallel. It returns when they have all passed or ctx is done.
// The next call continues where this one has stopped. It is enough that one end of a link reports it.
type LinkTest func(ctx context.Context) (LinkReport, error)

// A Diagnosis is the result of Locate.
type Diagnosis struct {
	// Faults lists the links that have not passed the test, in order.
	Faults []LinkFault
	// Dropped holds the ranks that must leave the group, in order.
	Dropped []int
	// Avoided holds the networks that the other ranks must not use.
	Avoided NetworkSet
}

// Locate runs the test in rounds of a tenth of the peer timeout, each of which ends with an all-gather of the
// results so far. A rank that is suspended for a while therefore delays the round instead of failing the
// test. A round is idle if it shows no progress on any link. After maxIdleRounds of those in a row, the links
// that have not passed count as broken.
const (
	roundsPerTimeout = 10
	// minRounds must pass before a rank is dropped, because a transport may spend half of the peer timeout on a
	// peer's first address before it tries the next. Giving up a network costs only bandwidth, so it does not
	// have to wait for minRounds.
	minRounds     = 6
	maxIdleRounds = 3
	maxRound      = 6 * time.Second // lets the test end well within the default join timeout
)

// Locate finds out which links are broken. All members must call it after a link has failed, that is,
// if the generation has a SuspectLink.
//
// It succeeds if all tested links work, at least without some of the networks. Otherwise it aborts the
// generation and returns ErrUnreachable together with the diagnosis. All members then vote for the same
// successor, a large set of ranks without a broken link.
func (g *Generation) Locate(ctx context.Context, test LinkTest) (Diagnosis, error) {
	var latest LinkReport
	for round, idle := 1, 0; round <= minRounds || idle < maxIdleRounds; round++ {
		report, err := g.testRound(ctx, test)

		// The other ranks do not wait for a rank that they drop. They may commit the next record, which deletes the
		// result of the last round, before that rank has read the result. The dropped rank then uses the previous
		// round to explain why it is evicted.
		mayBeLast := round >= minRounds && idle+1 >= maxIdleRounds
		if err != nil && mayBeLast && g.State().Evicted {
			break
		}
		if err != nil || len(report.Faults) == 0 {
			return Diagnosis{}, err
		}

		idle++
		if report.Progress != latest.Progress || len(report.Faults) != len(latest.Faults) {
			idle = 0
		}
		latest = report

		if idle >= maxIdleRounds {
			if d := g.diagnoseLinks(latest.Faults); len(d.Dropped) == 0 {
				return d, nil
			}
		}
	}

	d := g.diagnoseLinks(latest.Faults)
	if len(d.Dropped) == 0 { // this rank has missed the last round, and was evicted for another reason
		return Diagnosis{}, ErrEvicted
	}
	g.unreachable = d.Dropped
	g.Abort(Abort{Kind: Unreachable, Rank: d.Dropped[0], Reporter: noReporter})
	return d, fmt.Errorf("%s: %w", ranklist.Phrase(g.launchRanks(d.Dropped)), ErrUnreachable)
}

// testRound lets the test run for one more round, and returns the sum of the reports of all members.
func (g *Generation) testRound(ctx context.Context, test LinkTest) (LinkReport, error) {
	round, cancel := g.node.sys.withRunTimeout(ctx, min(g.node.ttl/roundsPerTimeout, maxRound))
	own, err := test(round)
	cancel()
	if err != nil {
		return LinkReport{}, err
	}

	values, err := g.AllGather(ctx, string(encode(&own)))
	if err != nil {
		return LinkReport{}, err
	}

	var sum LinkReport
	failed := map[link]NetworkSet{}
	for rank, value := range values {
		var report LinkReport
		if err := decode([]byte(value), &report); err != nil {
			return LinkReport{}, fmt.Errorf("link test of rank %d: %w", g.Members[rank].LaunchRank, err)
		}

		sum.Progress += report.Progress
		for _, f := range report.Faults {
			a, b := f.Ends[0], f.Ends[1]
			if g.has(a) && g.has(b) && a != b && f.Networks != 0 {
				failed[linkOf(a, b)] |= f.Networks
			}
		}
	}

	for _, l := range slices.SortedFunc(maps.Keys(failed), compareLinks) {
		sum.Faults = append(sum.Faults, LinkFault{Ends: l, Networks: failed[l]})
	}
	return sum, nil
}

// diagnoseLinks decides how the group gets rid of the given faults, which are in order. It keeps as many ranks
// as it can, and then all networks that work between those ranks.
//
// For example, three ranks have the networks 0 and 1. If only network 1 of rank 2 is broken, all ranks stay and
// avoid network 1. If both networks of rank 2 are broken, the other two ranks go on and use both networks.
//
// The whole group avoids a network that has failed between any two of the remaining ranks. Avoiding it only
// between those two would not be enough, because a large group tests only some of its pairs, and each broken
// pair that was not tested would cost another failure. Dropping a host that has one bad network would go wrong
// if the fault is in the switch. The network is then bad on all hosts, and only one host would remain.
func (r *Record) diagnoseLinks(faults []LinkFault) Diagnosis {
	tested := r.linksToTest()
	brokenOnFirst := linksBrokenOn(0, faults)
	d := Diagnosis{Faults: faults, Dropped: r.ranksToDrop(tested, brokenOnFirst)}
	for network := 1; network < MaxNetworks && len(d.Dropped) > 0; network++ {
		broken := linksBrokenOn(network, faults)
		if slices.Equal(broken, brokenOnFirst) { // as for all networks that the job does not have
			continue
		}
		if dropped := r.ranksToDrop(tested, broken); slices.Compare(r.weight(dropped), r.weight(d.Dropped)) < 0 {
			d.Dropped = dropped
		}
	}

	for _, f := range faults {
		if !d.Drops(f) {
			d.Avoided |= f.Networks
		}
	}
	return d
}

// Drops reports whether d drops at least one end of the link of f.
func (d *Diagnosis) Drops(f LinkFault) bool {
	return slices.Contains(d.Dropped, f.Ends[0]) || slices.Contains(d.Dropped, f.Ends[1])
}

// linksBrokenOn returns the links of those faults that include network.
func linksBrokenOn(network int, faults []LinkFault) []link {
	var links []link
	for _, f := range faults {
		if f.Networks.Has(network) {
			links = append(links, f.Ends)
		}
	}
	return links
}

// ranksToDrop returns the ranks to drop, in order, so that no broken link remains between the others. Both
// lists of links are in order. Keeping as many ranks as possible is the maximum clique problem, so this is a
// heuristic: it repeatedly drops the rank with the most broken links. It drops only ends of broken links and
// ranks that are cut off from the majority. It never drops an old member in order to keep a new one.
func (r *Record) ranksToDrop(tested, broken []link) []int {
	// A large group has not tested all links. After a partition, dropping only the ends of the links that are
	// known to be broken could therefore leave ranks on both sides. Choose one side first.
	eligible := r.largestComponent(tested, broken)

	brokenPeers := make([][]int, len(r.Members))
	for _, l := range r.inferBroken(tested, broken, eligible) {
		brokenPeers[l[0]] = append(brokenPeers[l[0]], l[1])
		brokenPeers[l[1]] = append(brokenPeers[l[1]], l[0])
	}
	kept := slices.Clone(eligible)
	for rank, m := range r.Members {
		kept[rank] = kept[rank] && !m.New
	}
	for {
		worst := r.worstRank(brokenPeers, kept)
		if worst < 0 {
			break
		}
		kept[worst] = false
	}

	// A rank may have been dropped because of links to ranks that were themselves dropped later. Take back each
	// rank that has no broken link to a kept rank: first the old members, and then the new ones.
	for _, isNew := range []bool{false, true} {
		for rank, m := range r.Members {
			if eligible[rank] && m.New == isNew && countKept(brokenPeers[rank], kept) == 0 {
				kept[rank] = true
			}
		}
	}

	var dropped []int
	for rank := range kept {
		if !kept[rank] {
			dropped = append(dropped, rank)
		}
	}
	return dropped
}

// inferBroken returns the broken links, together with untested links that are probably broken too. If at
// least two links between a pair of hosts were tested and all have failed, it adds all links between those
// hosts. It ignores the tests of ranks that are not eligible, because those ranks are cut off in any case.
func (r *Record) inferBroken(tested, broken []link, eligible []bool) []link {
	hosts := r.ranksByHost()
	hostOf := make([]int, len(r.Members))
	for host, ranks := range hosts {
		for _, rank := range ranks {
			hostOf[rank] = host
		}
	}

	type outcome struct{ working, broken int }
	outcomes := map[link]outcome{} // by pair of hosts
	for _, l := range tested {
		pair := linkOf(hostOf[l[0]], hostOf[l[1]])
		if pair[0] == pair[1] || !eligible[l[0]] || !eligible[l[1]] {
			continue
		}
		o := outcomes[pair]
		if containsLink(broken, l) {
			o.broken++
		} else {
			o.working++
		}
		outcomes[pair] = o
	}

	links := slices.Clone(broken)
	for pair, o := range outcomes {
		if o.working > 0 || o.broken < 2 {
			continue
		}
		for _, a := range hosts[pair[0]] {
			for _, b := range hosts[pair[1]] {
				links = append(links, linkOf(a, b))
			}
		}
	}
	return sortLinks(links)
}

func countKept(ranks []int, kept []bool) int {
	n := 0
	for _, rank := range ranks {
		if kept[rank] {
			n++
		}
	}
	return n
}

// largestComponent divides the ranks into sets that working links connect, and reports for each rank whether
// it is in the set with the greatest weight. If the weights are equal, the set with the lowest rank wins.
func (r *Record) largestComponent(tested, broken []link) []bool {
	peers := make([][]int, len(r.Members))
	for _, l := range tested {
		if !containsLink(broken, l) {
			peers[l[0]] = append(peers[l[0]], l[1])
			peers[l[1]] = append(peers[l[1]], l[0])
		}
	}

	var best []int
	var bestWeight []int
	visited := make([]bool, len(r.Members))
	for start := range r.Members {
		if visited[start] {
			continue
		}
		component := reachableFrom(start, peers, visited)
		if weight := r.weight(component); slices.Compare(weight, bestWeight) > 0 {
			best = component
			bestWeight = weight
		}
	}

	included := make([]bool, len(r.Members))
	for _, rank := range best {
		included[rank] = true
	}
	return included
}

// reachableFrom returns start and the ranks that can be reached from it, and marks them as visited.
func reachableFrom(start int, peers [][]int, visited []bool) []int {
	ranks := []int{start}
	visited[start] = true
	for i := 0; i < len(ranks); i++ {
		for _, peer := range peers[ranks[i]] {
			if !visited[peer] {
				visited[peer] = true
				ranks = append(ranks, peer)
			}
		}
	}
	return ranks
}

// weight returns the value of a set of ranks, to be compared element by element: the number of old members,
// of hosts and of ranks, and whether the set has the embedded store. Hosts count because several hosts that
// reach each other are less likely to be at fault than one that is alone.
func (r *Record) weight(ranks []int) []int {
	old := 0
	hosts := map[string]bool{}
	for _, rank := range ranks {
		old += oneIf(!r.Members[rank].New)
		hosts[r.Members[rank].Host] = true
	}
	return []int{old, len(hosts), len(ranks), oneIf(slices.Contains(ranks, r.StoreHost()))}
}

// worstRank returns the kept rank with the most broken links to kept ranks, or -1 if there are none.
//
// If two hosts of the same size cannot reach each other, all their ranks have equally many broken links.
// Successive calls must then pick ranks of the same host, or both hosts would lose ranks. Ties go against the
// host with more broken links, then against a host without the store, and then against the later host.
func (r *Record) worstRank(brokenPeers [][]int, kept []bool) int {
	storeHost := r.StoreHost()
	worst := -1
	var worstScore []int
	for host, ranks := range r.ranksByHost() {
		hostBroken := 0
		for _, rank := range ranks {
			if kept[rank] {
				hostBroken += countKept(brokenPeers[rank], kept)
			}
		}
		hasStore := slices.Contains(ranks, storeHost)

		for _, rank := range ranks {
			broken := countKept(brokenPeers[rank], kept)
			if !kept[rank] || broken == 0 {
				continue
			}
			score := []int{broken, hostBroken, oneIf(!hasStore), oneIf(rank != storeHost), host, rank}
			if slices.Compare(score, worstScore) > 0 {
				worst = rank
				worstScore = score
			}
		}
	}
	return worst
}

func oneIf(condition bool) int {
	if condition {
		return 1
	}
	return 0
}
