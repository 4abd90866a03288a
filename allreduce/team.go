package allreduce

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/engine/intranode"
	"github.com/ringo-ccl/ringo/transport"
)

// connectivity is what the members' records say about who reaches whom, and how. All
// ranks read the same records, so all come to the same layout.
type connectivity struct {
	messages string  // the transport of messages
	memory   string  // the transport over which ranks share memory; empty: none do
	hosts    [][]int // the ranks that share memory, or stand alone: ascending, by first rank
	machines [][]int // the ranks of each machine, sharing memory or not
	reason   string
	excluded []exclusion
}

// exclusion is a transport that all ranks have, and that does not join them.
type exclusion struct{ transport, reason string }

// selectTransports picks transports: the one over which most ranks share memory, if there is one, and one
// that joins all ranks.
func selectTransports(members []member, excluded ...exclusion) (connectivity, error) {
	l := connectivity{excluded: excluded, machines: groupRanks(members, (*member).machine)}
	var reasons []string
	for _, r := range excluded {
		reasons = append(reasons, r.transport+": "+r.reason)
	}
	unshared := "" // why the last transport that could share memory does not
	for _, o := range members[0].Transports {
		name := o.Name
		if slices.ContainsFunc(excluded, func(r exclusion) bool { return r.transport == name }) {
			continue
		}
		hosts, missing := sharedMemorySets(members, name)
		if missing >= 0 {
			b, _ := members[missing].failure(name)
			reasons = append(reasons, fmt.Sprintf("%s: unavailable on rank %d: %s", name, missing, cmp.Or(b.Cause, "not configured")))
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
		for _, b := range members[0].Unavailable {
			reasons = append(reasons, fmt.Sprintf("%s: unavailable on rank 0: %s", b.Transport, b.Cause))
		}
		if l.memory != "" {
			reasons = append(reasons, fmt.Sprintf("%s: ranks are on %d hosts", l.memory, len(l.hosts)))
		}
		return l, fmt.Errorf("%w: no transport connects all ranks (%s)", ErrConfigMismatch, strings.Join(reasons, "; "))
	}
	if l.memory != "" { // the plans for several hosts work on what each shares
		l.machines = l.hosts
	} else {
		for rank := range members {
			l.hosts = append(l.hosts, []int{rank})
		}
	}
	l.reason = strings.Join(append(reasons, l.describe(members)), "; ")
	return l, nil
}

// name is what people call the transports in use.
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
	case len(l.hosts) == 1 && len(groupRanks(members, (*member).label)) == 1:
		return fmt.Sprintf("all %d ranks are in one process", len(members))
	case len(l.hosts) == 1:
		return fmt.Sprintf("all %d ranks are on one host", len(members))
	}
	var sizes []string
	for _, h := range l.hosts {
		sizes = append(sizes, fmt.Sprint(len(h)))
	}
	return fmt.Sprintf("ranks are on %d hosts (%s): %s within hosts, %s between hosts", len(l.hosts), strings.Join(sizes, "+"), l.memory, l.messages)
}

// sharedMemorySets groups the ranks by where they can share memory over a transport, nil
// when it shares none. missing is a rank that does not offer it, or -1.
func sharedMemorySets(members []member, name string) (hosts [][]int, missing int) {
	for rank := range members {
		if members[rank].endpoint(name).Addr == "" {
			return nil, rank
		}
	}
	return groupRanks(members, func(m *member) string { return m.endpoint(name).Locality }), -1
}

// maxSharedRanks is the most ranks that share memory with each other. On machines with more there are several
// teams, between which messages pass as between hosts: what each member has to do with all others
// would grow with the square.
const maxSharedRanks = 64

// partition divides groups of ranks evenly into such that have no more than most.
func partition(groups [][]int, limit int) (sets [][]int) {
	for _, g := range groups {
		parts := (len(g) + limit - 1) / limit
		for i := range parts {
			sets = append(sets, g[len(g)*i/parts:len(g)*(i+1)/parts])
		}
	}
	return sets
}

// groupRanks puts ranks with the same place together and leaves out those without any.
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

// ranksPerHost is how many ranks each machine has.
func (l *connectivity) ranksPerHost() (n []int) {
	for _, ranks := range l.machines {
		n = append(n, len(ranks))
	}
	return n
}

// setLocalRank tells the transports which of its machine's ranks this one is. Those that
// wait for the processor care.
func (g *Group) setLocalRank() {
	for _, ranks := range g.links.machines {
		if i := slices.Index(ranks, g.cfg.Rank); i >= 0 {
			for _, tr := range []transport.Transport{g.tr, g.sharedTr} {
				if s, ok := tr.(interface{ SetLocalRank(i, n int) }); ok {
					s.SetLocalRank(i, len(ranks))
				}
			}
		}
	}
}

// localRanks is the ranks that share memory with rank, itself included.
func (l *connectivity) localRanks(rank int) []int {
	for _, h := range l.hosts {
		if slices.Contains(h, rank) {
			return h
		}
	}
	return []int{rank}
}

// without is the layout that takes l's place if a transport does not join the ranks after all.
func (l *connectivity) without(members []member, transport, reason string) (connectivity, error) {
	return selectTransports(members, append(slices.Clone(l.excluded), exclusion{transport, reason})...)
}

// mapResult is what a rank says about its part in a team.
type mapResult struct {
	Failed string // why it has none
	Fetch  bool   // see intranode.Share
}

// mapSharedMemory makes the teams of all hosts. When any of them fails, for lack of
// memory or of permission, none is used: every rank learns of it and why.
func (b *bootstrap) mapSharedMemory(ctx context.Context, l connectivity, members []member) (local *intranode.LocalGroup, reason string, err error) {
	if l.memory == "" {
		return nil, "", nil
	}
	var probe intranode.Probe
	var result mapResult
	ranks := l.localRanks(b.cfg.Rank)
	if len(ranks) > 1 || len(l.hosts) == 1 {
		shared := b.open[l.memory].tr.(transport.SharedMemory)
		local = &intranode.LocalGroup{SharedMemory: shared, Ranks: ranks, Rank: b.cfg.Rank}
		addrs := map[int]string{}
		for _, rank := range ranks {
			addrs[rank] = members[rank].endpoint(l.memory).Addr
		}
		err := shared.Map(ctx, addrs, b.cfg.pipeline(len(ranks)).SegmentSize())
		if errors.Is(err, transport.ErrNotSupported) {
			result.Failed = err.Error()
		} else if err != nil {
			return nil, "", fmt.Errorf("share memory with ranks %v: %w", ranks, err)
		} else {
			result.Fetch = supportsCMA(ctx, local, &probe)
		}
	} else {
		result.Fetch = true
	}
	record, _ := json.Marshal(result) // cannot fail: a string and a bool
	all, err := b.allGather(ctx, "teams", record)
	runtime.KeepAlive(&probe) // others may have read it until here
	if err != nil {
		return nil, "", err
	}
	cma := true
	for rank, b := range all {
		var a mapResult
		if err := json.Unmarshal(b, &a); err != nil {
			return nil, "", fmt.Errorf("malformed shared-memory status from rank %d: %w", rank, err)
		}
		if a.Failed != "" {
			return nil, fmt.Sprintf("rank %d: %s", rank, a.Failed), nil
		}
		cma = cma && a.Fetch
	}
	if local != nil {
		local.CMA = cma
	}
	return local, "", nil
}

// cmaProbeTimeout bounds how long a rank tries to read the others' memory.
const cmaProbeTimeout = 5 * time.Second

func supportsCMA(ctx context.Context, s *intranode.LocalGroup, p *intranode.Probe) bool {
	ctx, cancel := context.WithTimeout(ctx, cmaProbeTimeout)
	defer cancel()
	return p.CheckCMA(ctx, s) == nil
}
