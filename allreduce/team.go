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
		for _, f := range members[0].Unavailable {
			reasons = append(reasons, fmt.Sprintf("%s: unavailable on rank 0: %s", f.Transport, f.Cause))
		}
		if l.memory != "" {
			reasons = append(reasons, fmt.Sprintf("%s: ranks are on %d hosts", l.memory, len(l.hosts)))
		}
		return l, fmt.Errorf("%w: no transport connects all ranks (%s)", ErrConfigMismatch, strings.Join(reasons, "; "))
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
	case len(l.hosts) == 1 && len(groupRanks(members, (*member).label)) == 1:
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

// setLocalRank passes this rank's index on its host and the host's rank count to the transports,
// which use them to adapt spin-waiting to the available CPUs.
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

// A mapResult is a rank's outcome of mapping shared memory.
type mapResult struct {
	Failed string // the cause of the failure, or ""
	CMA    bool   `json:"Fetch"` // cross-memory attach works
}

// mapSharedMemory maps the memory of the local ranks. If that is unsupported on any host, for
// example for lack of space or permission, no host uses shared memory and all ranks return the same
// reason.
func (b *bootstrap) mapSharedMemory(
	ctx context.Context, l connectivity, members []member,
) (local *intranode.LocalGroup, reason string, err error) {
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
			result.CMA = supportsCMA(ctx, local, &probe)
		}
	} else {
		result.CMA = true
	}
	record, _ := json.Marshal(result) // cannot fail: a string and a bool
	all, err := b.allGather(ctx, "teams", record)
	runtime.KeepAlive(&probe) // peers may read it until the allgather completes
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
		cma = cma && a.CMA
	}
	if local != nil {
		local.CMA = cma
	}
	return local, "", nil
}

// cmaProbeTimeout limits the test of cross-memory attach (CMA).
const cmaProbeTimeout = 5 * time.Second

func supportsCMA(ctx context.Context, s *intranode.LocalGroup, p *intranode.Probe) bool {
	ctx, cancel := context.WithTimeout(ctx, cmaProbeTimeout)
	defer cancel()
	return p.CheckCMA(ctx, s) == nil
}
