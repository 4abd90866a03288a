package bootstrap

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/placement"
)

// connectivity describes the transports selected for a group. It is derived from the member
// records, so it is the same on all ranks.
type connectivity struct {
	messages string  // name of the message transport
	memory   string  // name of the shared-memory transport, or ""
	hosts    [][]int // sorted sets of ranks that share memory, including single ranks
	machines [][]int // like hosts, but by machine if no memory is shared
	reason   string  // see Info.Reason
	excluded []exclusion
}

// An exclusion records a transport that opened on all ranks but failed to connect them.
type exclusion struct{ transport, reason string }

// selectTransports selects the first transport that connects all ranks for messages, and the one
// that divides the ranks into the fewest sets, if any, for shared memory.
func selectTransports(members []member, excluded ...exclusion) (connectivity, error) {
	l := connectivity{excluded: excluded, machines: groupRanks(members, (*member).machine)}
	var reasons []string
	for _, r := range excluded {
		reasons = append(reasons, r.transport+": "+r.reason)
	}
	unshared := "" // why the last shared-memory transport was rejected
	for _, o := range members[0].Transports {
		name := o.Name
		if slices.ContainsFunc(excluded, func(r exclusion) bool { return r.transport == name }) {
			continue
		}
		hosts, missing := sharedMemorySets(members, name)
		if missing >= 0 {
			f, _ := members[missing].failure(name)
			cause := cmp.Or(f.Cause, "not configured")
			reasons = append(reasons, fmt.Sprintf("%s: unavailable on rank %d: %s", name, missing, cause))
			continue
		}
		if len(hosts) <= 1 && l.messages == "" {
			l.messages = name
		}
		hosts = partition(hosts, maxSharedRanks)
		switch {
		case len(hosts) == len(members) && len(members) > 1:
			unshared = fmt.Sprintf("%s: no two ranks share a host", name)
		case hosts != nil && (l.hosts == nil || len(hosts) < len(l.hosts)):
			l.memory, l.hosts = name, hosts
		}
	}
	if l.memory == "" && unshared != "" {
		reasons = append(reasons, unshared)
	}
	if l.messages == "" {
		if err := checkNetworkSupport(members); err != nil && len(excluded) == 0 {
			return l, err
		}
		for _, f := range members[0].Unavailable {
			reasons = append(reasons, fmt.Sprintf("%s: unavailable on rank 0: %s", f.Transport, f.Cause))
		}
		if l.memory != "" {
			reasons = append(reasons, fmt.Sprintf("%s: ranks are on %d hosts", l.memory, len(l.hosts)))
		}
		return l, fmt.Errorf("%w: no transport connects all ranks (%s)", errs.ErrConfigMismatch, strings.Join(reasons, "; "))
	}
	if l.memory != "" { // hierarchical plans treat each shared-memory set as a host
		l.machines = l.hosts
	} else {
		for rank := range members {
			l.hosts = append(l.hosts, []int{rank})
		}
	}
	l.reason = strings.Join(append(reasons, l.describe(members)), "; ")
	return l, nil
}

// name returns the value of Info.Transport.
func (l *connectivity) name() string {
	if l.memory == "" || l.memory == l.messages {
		return l.messages
	}
	return l.memory + "+" + l.messages
}

func (l *connectivity) describe(members []member) string {
	switch {
	case l.memory == "":
		return "first transport available on all ranks"
	case len(l.hosts) == 1 && len(groupRanks(members, (*member).Label)) == 1:
		return fmt.Sprintf("all %d ranks are in one process", len(members))
	case len(l.hosts) == 1:
		return fmt.Sprintf("all %d ranks are on one host", len(members))
	}
	var sizes []string
	for _, h := range l.hosts {
		sizes = append(sizes, fmt.Sprint(len(h)))
	}
	return fmt.Sprintf("ranks are on %d hosts (%s): %s within hosts, %s between hosts",
		len(l.hosts), strings.Join(sizes, "+"), l.memory, l.messages)
}

// sharedMemorySets returns the sets of ranks that can share memory through the named transport, or
// nil if it does not support that. missing is a rank that lacks the transport, or -1.
func sharedMemorySets(members []member, name string) (hosts [][]int, missing int) {
	for rank := range members {
		if members[rank].endpoint(name).Addr == "" {
			return nil, rank
		}
	}
	return groupRanks(members, func(m *member) string { return m.endpoint(name).Locality }), -1
}

// maxSharedRanks limits the ranks that share memory with each other, because the cost grows
// quadratically. A larger host is divided into sets that communicate like separate hosts.
const maxSharedRanks = 64

// partition divides each group evenly into sets of at most limit ranks.
func partition(groups [][]int, limit int) (sets [][]int) {
	for _, g := range groups {
		parts := (len(g) + limit - 1) / limit
		for i := range parts {
			sets = append(sets, g[len(g)*i/parts:len(g)*(i+1)/parts])
		}
	}
	return sets
}

// groupRanks groups the ranks by key, omitting those with an empty key.
func groupRanks(members []member, key func(*member) string) (groups [][]int) {
	index := map[string]int{}
	for rank := range members {
		k := key(&members[rank])
		if k == "" {
			continue
		}
		i, ok := index[k]
		if !ok {
			i = len(groups)
			index[k] = i
			groups = append(groups, nil)
		}
		groups[i] = append(groups[i], rank)
	}
	return groups
}

// ranksPerHost returns the number of ranks on each host.
func (l *connectivity) ranksPerHost() (n []int) {
	for _, ranks := range l.machines {
		n = append(n, len(ranks))
	}
	return n
}

// localRanks returns the ranks that share memory with rank, including itself.
func (l *connectivity) localRanks(rank int) []int {
	for _, h := range l.hosts {
		if slices.Contains(h, rank) {
			return h
		}
	}
	return []int{rank}
}

// without repeats the selection with the given transport excluded.
func (l *connectivity) without(members []member, transport, reason string) (connectivity, error) {
	return selectTransports(members, append(slices.Clone(l.excluded), exclusion{transport, reason})...)
}

// resolveLocations returns the location of each rank. It uses the most specific one reported by any
// rank on the same node or by the profile's topology.
func (m *Mesh) resolveLocations() []string {
	known := map[string]string{} // by node, and by machine for ranks without a location
	record := func(key, location string) {
		if location != "" && (known[key] == "" || specificity(location) > specificity(known[key])) {
			known[key] = location
		}
	}
	for _, r := range m.members {
		record(path.Base(r.Location), r.Location)
		record(r.machine(), r.Location)
	}
	if t := m.Profile.Topology; t != nil {
		for _, n := range t.Nodes() {
			record("node="+n.Name, t.Location(n))
		}
	}
	locations := make([]string, len(m.members))
	for rank, r := range m.members {
		key := path.Base(r.Location)
		if r.Location == "" {
			if key = r.machine(); known[key] == "" {
				key = "node=" + r.Host
			}
		}
		locations[rank] = known[key]
	}
	return locations
}

// specificity scores how much a location reveals about the network. Region and zone count little,
// because Kubernetes pods know them even if they know nothing else.
func specificity(location string) (n int) {
	for part := range strings.SplitSeq(location, "/") {
		switch level, domain, _ := strings.Cut(part, "="); {
		case domain == "":
		case level == "region" || level == "zone":
			n++
		default:
			n += 10
		}
	}
	return n
}

// orderRing sets m.Locations and, unless the user has configured a ring order, derives one from
// them. The result is the same on all ranks.
func (m *Mesh) orderRing() {
	m.Locations = m.resolveLocations()
	if m.RingOrder = m.cfg.RingOrder; m.RingOrder != nil {
		return
	}
	locations := slices.Clone(m.Locations)
	for rank := range locations { // keep the ranks of a host adjacent even without locations
		locations[rank] += "/" + m.members[rank].machine()
	}
	if order := placement.OrderLocations(locations); !slices.IsSorted(order) {
		m.RingOrder = order
	}
}

// measuredTiers returns the links between the ranks, or nil if the profile does not cover them all.
func (m *Mesh) measuredTiers() []tuner.Tier {
	t := m.Profile.Topology
	nodes := measuredNodes(t, m.members, m.Locations)
	if nodes == nil {
		return nil
	}

	var tiers []tuner.Tier
	for _, tier := range t.Tiers(nodes) {
		tiers = append(tiers, tuner.Tier(tier))
	}
	return tiers
}

// measuredNodes returns the index of each rank's node in t, or nil if t lacks any of them.
func measuredNodes(t *placement.Topology, members []member, locations []string) placement.Placement {
	if t == nil {
		return nil
	}
	index := map[string]int{}
	for i, n := range t.Nodes() {
		index[n.Name] = i
	}
	p := make(placement.Placement, len(members))
	for rank, m := range members {
		name := m.Host
		// A pod's host name differs from its node's.
		if node := placement.Domain(locations[rank], "node"); node != "" {
			name = node[strings.LastIndexByte(node, '=')+1:]
		}
		node, ok := index[name]
		if !ok {
			return nil
		}
		p[rank] = node
	}
	return p
}
