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
type exclusion struct{ transport, why string }

// newLayout picks transports: the one over which most ranks share memory, if there is one, and one
// that joins all ranks.
func newLayout(ms []member, excluded ...exclusion) (connectivity, error) {
	l := connectivity{excluded: excluded, machines: groupRanks(ms, (*member).machine)}
	var reasons []string
	for _, r := range excluded {
		reasons = append(reasons, r.transport+": "+r.why)
	}
	apart := "" // why the last transport that could share memory does not
	for _, o := range ms[0].Transports {
		name := o.Name
		if slices.ContainsFunc(excluded, func(r exclusion) bool { return r.transport == name }) {
			continue
		}
		hosts, missing := places(ms, name)
		if missing >= 0 {
			f, _ := ms[missing].failure(name)
			reasons = append(reasons, fmt.Sprintf("%s: unavailable on rank %d: %s", name, missing, cmp.Or(f.Cause, "not configured")))
			continue
		}
		if len(hosts) <= 1 && l.messages == "" {
			l.messages = name
		}
		hosts = cut(hosts, maxSharedRanks)
		switch {
		case len(hosts) == len(ms) && len(ms) > 1:
			apart = fmt.Sprintf("%s: every rank is on a host of its own", name)
		case hosts != nil && (l.hosts == nil || len(hosts) < len(l.hosts)):
			l.memory, l.hosts = name, hosts
		}
	}
	if l.memory == "" && apart != "" {
		reasons = append(reasons, apart)
	}
	if l.messages == "" {
		for _, f := range ms[0].Unavailable {
			reasons = append(reasons, fmt.Sprintf("%s: unavailable on rank 0: %s", f.Transport, f.Cause))
		}
		if l.memory != "" {
			reasons = append(reasons, fmt.Sprintf("%s: ranks are on %d hosts", l.memory, len(l.hosts)))
		}
		return l, fmt.Errorf("%w: no transport that joins all ranks (%s)", ErrConfigMismatch, strings.Join(reasons, "; "))
	}
	if l.memory != "" { // the plans for several hosts work on what each shares
		l.machines = l.hosts
	} else {
		for rank := range ms {
			l.hosts = append(l.hosts, []int{rank})
		}
	}
	l.reason = strings.Join(append(reasons, l.describe(ms)), "; ")
	return l, nil
}

// name is what people call the transports in use.
func (l *connectivity) name() string {
	if l.memory == "" || l.memory == l.messages {
		return l.messages
	}
	return l.memory + "+" + l.messages
}

func (l *connectivity) describe(ms []member) string {
	switch {
	case l.memory == "":
		return "best that all ranks offer"
	case len(l.hosts) == 1 && len(groupRanks(ms, (*member).label)) == 1:
		return fmt.Sprintf("all %d ranks are in one process", len(ms))
	case len(l.hosts) == 1:
		return fmt.Sprintf("all %d ranks are on one host", len(ms))
	}
	var sizes []string
	for _, h := range l.hosts {
		sizes = append(sizes, fmt.Sprint(len(h)))
	}
	return fmt.Sprintf("ranks are on %d hosts (%s): %s within a host, %s between", len(l.hosts), strings.Join(sizes, "+"), l.memory, l.messages)
}

// places groups the ranks by where they can share memory over a transport, nil
// when it shares none. missing is a rank that does not offer it, or -1.
func places(ms []member, name string) (hosts [][]int, missing int) {
	for rank := range ms {
		if ms[rank].endpoint(name).Addr == "" {
			return nil, rank
		}
	}
	return groupRanks(ms, func(m *member) string { return m.endpoint(name).Locality }), -1
}

// maxSharedRanks is the most ranks that share memory with each other. On machines with more there are several
// teams, between which messages pass as between hosts: what each member has to do with all others
// would grow with the square.
const maxSharedRanks = 64

// cut divides groups of ranks evenly into such that have no more than most.
func cut(groups [][]int, most int) (small [][]int) {
	for _, g := range groups {
		parts := (len(g) + most - 1) / most
		for i := range parts {
			small = append(small, g[len(g)*i/parts:len(g)*(i+1)/parts])
		}
	}
	return small
}

// groupRanks puts ranks with the same place together and leaves out those without any.
func groupRanks(ms []member, place func(*member) string) (groups [][]int) {
	at := map[string]int{}
	for rank := range ms {
		p := place(&ms[rank])
		if p == "" {
			continue
		}
		i, ok := at[p]
		if !ok {
			i = len(groups)
			at[p] = i
			groups = append(groups, nil)
		}
		groups[i] = append(groups[i], rank)
	}
	return groups
}

// perHost is how many ranks each machine has.
func (l *connectivity) perHost() (n []int) {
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

// host is the ranks that share memory with rank, itself included.
func (l *connectivity) host(rank int) []int {
	for _, h := range l.hosts {
		if slices.Contains(h, rank) {
			return h
		}
	}
	return []int{rank}
}

// without is the layout that takes l's place if a transport does not join the ranks after all.
func (l *connectivity) without(ms []member, transport, why string) (connectivity, error) {
	return newLayout(ms, append(slices.Clone(l.excluded), exclusion{transport, why})...)
}

// mapResult is what a rank says about its part in a team.
type mapResult struct {
	Failed string // why it has none
	Fetch  bool   // see intranode.Share
}

// mapSharedMemory makes the teams of all hosts. When any of them fails, for lack of
// memory or of permission, none is used: every rank learns of it and why.
func (f *bootstrap) mapSharedMemory(ctx context.Context, l connectivity, ms []member) (share *intranode.LocalGroup, why string, err error) {
	if l.memory == "" {
		return nil, "", nil
	}
	var probe intranode.Probe
	var mine mapResult
	ranks := l.host(f.cfg.Rank)
	if len(ranks) > 1 || len(l.hosts) == 1 {
		direct := f.open[l.memory].tr.(transport.SharedMemory)
		share = &intranode.LocalGroup{SharedMemory: direct, Ranks: ranks, Rank: f.cfg.Rank}
		team := map[int]string{}
		for _, rank := range ranks {
			team[rank] = ms[rank].endpoint(l.memory).Addr
		}
		err := direct.Map(ctx, team, f.cfg.pipeline(len(ranks)).SegmentSize())
		if errors.Is(err, transport.ErrNotSupported) {
			mine.Failed = err.Error()
		} else if err != nil {
			return nil, "", fmt.Errorf("share memory with ranks %v: %w", ranks, err)
		} else {
			mine.Fetch = canFetch(ctx, share, &probe)
		}
	} else {
		mine.Fetch = true
	}
	record, _ := json.Marshal(mine) // cannot fail: a string and a bool
	all, err := f.allGather(ctx, "teams", record)
	runtime.KeepAlive(&probe) // others may have read it until here
	if err != nil {
		return nil, "", err
	}
	fetch := true
	for rank, b := range all {
		var a mapResult
		if err := json.Unmarshal(b, &a); err != nil {
			return nil, "", fmt.Errorf("what rank %d says about its team: %w", rank, err)
		}
		if a.Failed != "" {
			return nil, fmt.Sprintf("rank %d: %s", rank, a.Failed), nil
		}
		fetch = fetch && a.Fetch
	}
	if share != nil {
		share.CMA = fetch
	}
	return share, "", nil
}

// probeTime bounds how long a rank tries to read the others' memory.
const probeTime = 5 * time.Second

func canFetch(ctx context.Context, s *intranode.LocalGroup, p *intranode.Probe) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	return p.CheckCMA(ctx, s) == nil
}
