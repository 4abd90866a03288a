package bootstrap

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/placement"
)

// connectivity describes the transports selected for a group. It is derived from the member
// records, so it is the same on all ranks.
type connectivity struct {
	messages string      // name of the message transport
	memory   string      // name of the shared-memory transport, or ""
	hosts    [][]int     // sorted sets of ranks that share memory, including single ranks
	machines [][]int     // like hosts, but by machine if no memory is shared
	reason   string      // see Info.Reason
	excluded []exclusion // the transports that the selection skipped
}

// An exclusion records a transport that opened on all ranks but failed to connect them.
type exclusion struct {
	transport, reason string
	sharedMemory      bool // it failed to map memory, as opposed to delivering messages
}

// selectTransports selects two transports. For messages, it takes the first that connects all ranks. For shared
// memory, it takes the transport that divides the ranks into the fewest sets, where the ranks of a set can
// share memory with each other. There may be no transport for shared memory.
func selectTransports(members []member, excluded ...exclusion) (connectivity, error) {
	l := connectivity{excluded: excluded, machines: groupRanks(members, (*member).machine)}
	var rejections []string // why transports were not selected, for Info.Reason or the error
	for _, e := range excluded {
		rejections = append(rejections, e.transport+": "+e.reason)
	}

	// A transport must be available on all ranks, so rank 0's list has all candidates.
	unshared := "" // the last shared-memory transport that joins no two ranks
	for _, candidate := range members[0].Transports {
		name := candidate.Name
		if l.excludes(name) {
			continue
		}
		if reason := whyUnavailable(members, name); reason != "" {
			rejections = append(rejections, reason)
			continue
		}

		// A transport connects all ranks if it is a network transport, which has no sets, or if it puts all ranks in
		// a single set.
		sets := sharedMemorySets(members, name)
		if len(sets) <= 1 && l.messages == "" {
			l.messages = name
		}
		if sets == nil {
			continue
		}

		// If a rank has wrapped the transport in a type of its own, the wrapper hides the shared-memory interface.
		// That rank is then in none of the sets, so the transport cannot be used for shared memory.
		isWrapped := func(m member) bool { return m.endpoint(name).Locality == "" }
		if rank := slices.IndexFunc(members, isWrapped); rank >= 0 {
			reason := fmt.Sprintf("%s: no shared memory, because rank %d wraps the transport", name, members[rank].LaunchRank)
			rejections = append(rejections, reason)
			continue
		}
		if everyRankAlone := len(sets) == len(members) && len(members) > 1; everyRankAlone {
			unshared = name
			continue
		}

		sets = divideLargeSets(sets)
		if fewestSoFar := l.hosts == nil || len(sets) < len(l.hosts); fewestSoFar {
			l.memory = name
			l.hosts = sets
		}
	}
	if l.memory == "" && unshared != "" {
		rejections = append(rejections, unshared+": no two ranks share a host")
	}

	if l.messages == "" {
		return l, l.noTransportError(members, rejections)
	}
	l.completeHosts(len(members))
	l.reason = strings.Join(append(rejections, l.describe(members)), "; ")
	return l, nil
}

// without repeats the selection with one more transport excluded.
func (l *connectivity) without(members []member, e exclusion) (connectivity, error) {
	excluded := append(slices.Clone(l.excluded), e)
	return selectTransports(members, excluded...)
}

func (l *connectivity) excludes(transport string) bool {
	return slices.ContainsFunc(l.excluded, func(e exclusion) bool { return e.transport == transport })
}

// noTransportError explains why no transport connects all ranks.
func (l *connectivity) noTransportError(members []member, rejections []string) error {
	if len(l.excluded) == 0 { // otherwise there was one, but it failed its test
		if err := checkNetworkSupport(members); err != nil {
			return err
		}
	}

	// The transports that did not open on rank 0 were never candidates.
	for _, f := range members[0].Unavailable {
		rejections = append(rejections, fmt.Sprintf("%s: unavailable on rank %d: %s", f.Transport, members[0].LaunchRank, f.Cause))
	}
	if l.memory != "" {
		rejections = append(rejections, fmt.Sprintf("%s: ranks are on %d hosts", l.memory, len(l.hosts)))
	}
	return fmt.Errorf("%w: no transport connects all ranks (%s)", errs.ErrConfigMismatch, strings.Join(rejections, "; "))
}

// completeHosts gives l.hosts and l.machines their final values for a group of size ranks.
func (l *connectivity) completeHosts(size int) {
	if l.memory != "" {
		l.machines = l.hosts // hierarchical plans treat each shared-memory set as a host
		return
	}
	for rank := range size {
		l.hosts = append(l.hosts, []int{rank})
	}
}

// name returns the value of Info.Transport.
func (l *connectivity) name() string {
	if l.memory == "" || l.memory == l.messages {
		return l.messages
	}
	return l.memory + "+" + l.messages
}

// describe returns the end of Info.Reason.
func (l *connectivity) describe(members []member) string {
	oneProcess := len(l.hosts) == 1 && len(groupRanks(members, (*member).Label)) == 1 // a label includes the PID
	switch {
	case l.memory == "":
		return "first transport available on all ranks"
	case oneProcess:
		return fmt.Sprintf("all %d ranks are in one process", len(members))
	case len(l.hosts) == 1:
		return fmt.Sprintf("all %d ranks are on one host", len(members))
	}

	var sizes []string
	for _, ranks := range l.hosts {
		sizes = append(sizes, fmt.Sprint(len(ranks)))
	}
	return fmt.Sprintf("ranks are on %d hosts (%s): %s within hosts, %s between hosts",
		len(l.hosts), strings.Join(sizes, "+"), l.memory, l.messages)
}

// ranksPerHost returns the number of ranks on each host.
func (l *connectivity) ranksPerHost() []int {
	var counts []int
	for _, ranks := range l.machines {
		counts = append(counts, len(ranks))
	}
	return counts
}

// hostsConsecutive reports whether the ranks of every set in l.hosts have consecutive numbers.
func (l *connectivity) hostsConsecutive() bool {
	for _, ranks := range l.hosts {
		first, last := ranks[0], ranks[len(ranks)-1]
		if last-first+1 != len(ranks) {
			return false
		}
	}
	return true
}

// localRanks returns the ranks that share memory with rank, including itself.
func (l *connectivity) localRanks(rank int) []int {
	for _, ranks := range l.hosts {
		if slices.Contains(ranks, rank) {
			return ranks
		}
	}
	return []int{rank}
}

// whyUnavailable describes the first rank that lacks the named transport, or returns "" if all have it.
func whyUnavailable(members []member, name string) string {
	for rank := range members {
		if members[rank].endpoint(name).Addr == "" {
			f, _ := members[rank].failure(name)
			return fmt.Sprintf("%s: unavailable on rank %d: %s", name, members[rank].LaunchRank, cmp.Or(f.Cause, "not configured"))
		}
	}
	return ""
}

// sharedMemorySets returns the sets of ranks that can share memory through the named transport, or
// nil if it does not support that.
func sharedMemorySets(members []member, name string) [][]int {
	return groupRanks(members, func(m *member) string { return m.endpoint(name).Locality })
}

// groupRanks groups the ranks by key, omitting those with an empty key. The groups are sorted, and
// ordered by their first rank.
func groupRanks(members []member, key func(*member) string) [][]int {
	var groups [][]int
	index := map[string]int{} // in groups, by key
	for rank := range members {
		k := key(&members[rank])
		if k == "" {
			continue
		}
		i, seen := index[k]
		if !seen {
			i = len(groups)
			index[k] = i
			groups = append(groups, nil)
		}
		groups[i] = append(groups[i], rank)
	}
	return groups
}

// orderRing sets cs.Locations and, unless the user has configured a ring order, derives one from
// them. The result is the same on all ranks.
func (cs *Connections) orderRing() {
	cs.Locations = cs.resolveLocations()
	cs.RingOrder = cs.cfg.RingOrder
	if cs.RingOrder != nil {
		return
	}

	order := placement.OrderLocations(cs.MachineLocations())
	if !slices.IsSorted(order) { // nil stands for rank order
		cs.RingOrder = order
	}
}

// MachineLocations returns the location of each rank with its machine as the innermost level, so that the
// ranks of a host are close to each other even without locations.
func (cs *Connections) MachineLocations() []string {
	locations := slices.Clone(cs.Locations)
	for rank := range locations {
		locations[rank] += "/" + cs.members[rank].machine()
	}
	return locations
}

// measuredTiers returns the links between the ranks, or nil if the profile does not cover them all.
func (cs *Connections) measuredTiers() []tuner.Tier {
	t := cs.Profile.Topology
	nodes := measuredNodes(t, cs.members, cs.Locations)
	if nodes == nil {
		return nil
	}

	var tiers []tuner.Tier
	for _, tier := range t.Tiers(nodes) {
		tiers = append(tiers, tuner.Tier(tier))
	}
	return tiers
}

// measuredNodes returns the index of each rank's node in t, or nil if t lacks any of them. A topology lists each
// name once, so it cannot describe two nodes that have the same name in different places.
func measuredNodes(t *placement.Topology, members []member, locations []string) placement.Placement {
	if t == nil {
		return nil
	}
	index := map[string]int{}
	for i, node := range t.Nodes() {
		index[node.Name] = i
	}

	repeated := repeatedNames(members, locations)
	nodes := make(placement.Placement, len(members))
	for rank := range members {
		name := nodeName(locations[rank], members[rank].Host)
		i, ok := index[name]
		if !ok || repeated[name] {
			return nil
		}
		nodes[rank] = i
	}
	return nodes
}

// maxSharedRanks limits the ranks that share memory with each other, because the cost grows quadratically.
const maxSharedRanks = 64

// divideLargeSets cuts each set of more than maxSharedRanks ranks into as few equal parts as possible, by rank number.
// These communicate like separate hosts.
func divideLargeSets(sets [][]int) [][]int {
	var parts [][]int
	for _, ranks := range sets {
		count := (len(ranks) + maxSharedRanks - 1) / maxSharedRanks
		for i := range count {
			start := len(ranks) * i / count
			end := len(ranks) * (i + 1) / count
			parts = append(parts, ranks[start:end:end])
		}
	}
	return parts
}
