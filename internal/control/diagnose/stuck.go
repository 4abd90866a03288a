package diagnose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/observe"
)

// stallAfter is how long a rank must have been blocked to count as stuck.
const stallAfter = 2 * time.Second

// findMismatch reports the first collective whose calls differ, and blames the minority.
func (g *Group) findMismatch() {
	callers := map[uint64]map[string][]int{}
	for _, r := range g.records {
		for _, o := range slices.Concat(r.Operations, r.Running) {
			if o.Call == "" {
				continue
			}
			if callers[o.Seq] == nil {
				callers[o.Seq] = map[string][]int{}
			}
			callers[o.Seq][o.Call] = append(callers[o.Seq][o.Call], r.Group.Rank)
		}
	}
	for _, seq := range slices.Sorted(maps.Keys(callers)) {
		by := callers[seq]
		if len(by) == 1 {
			continue
		}
		calls := slices.SortedFunc(maps.Keys(by), func(a, b string) int { return cmp.Or(len(by[a])-len(by[b]), by[b][0]-by[a][0]) })
		rare, common := calls[0], calls[len(calls)-1]
		g.report(Mismatch, by[rare], "mismatched calls: %s called %s, but %s called %s; check for different arguments or a skipped collective",
			g.name(by[rare]...), rare, g.name(by[common]...), common)
		return
	}
}

func (g *Group) findAbort() {
	i := slices.IndexFunc(g.records, func(r *observe.Record) bool { return r.Abort != nil })
	if i < 0 {
		return
	}
	abort := g.records[i].Abort
	g.report(Aborted, g.where(func(r *Rank) bool { return r.Rank == abort.Rank }), "the group was aborted: %s", abort.Error)
}

// findSilentRanks reports the ranks without a reply. Their peers' pings tell a frozen process from an
// unreachable host.
func (g *Group) findSilentRanks() {
	if missing := g.where(func(r *Rank) bool { return r.State == NotJoined }); len(missing) > 0 {
		g.report(MissingCall, missing, "Join is waiting for %s; check that all ranks have started, with the same store, job ID and token",
			g.name(missing...))
	}
	pings := map[int]string{}
	for _, r := range g.records {
		if r.Wait != nil && r.Wait.Ping != "" {
			pings[r.Wait.Peer] = r.Wait.Ping
		}
	}
	for _, c := range []struct {
		ping   string
		cause  Cause
		reason string
	}{
		{observe.Unresponsive, Frozen, "the host accepts connections, so the process is frozen (stopped, swapped out or in a debugger)"},
		{observe.Unreachable, Partition, "peers cannot connect either, so there is a network partition or the host is down"},
		{"", Silent, "the process is frozen, overloaded, still connecting or cut off from the store"},
	} {
		if ranks := g.where(func(r *Rank) bool { return r.State == NoResponse && pings[r.Rank] == c.ping }); len(ranks) > 0 {
			g.report(c.cause, ranks, "no response from %s; %s", g.name(ranks...), c.reason)
		}
	}
}

// findPartition reports links that are down although both ends reach the store.
func (g *Group) findPartition() {
	for _, r := range g.records {
		if w := r.Wait; w != nil && w.Ping == observe.Unreachable && g.Ranks[w.Peer].record != nil && len(g.Findings) < maxListed {
			g.report(Partition, []int{w.Peer, r.Group.Rank},
				"network partition: %s is waiting for %s and cannot connect to it, although both reach the store; "+
					"check the routes and firewalls in both directions", g.name(r.Group.Rank), g.name(w.Peer))
		}
	}
}

// stuck reports whether r has been blocked for long.
func (r *Rank) stuck() bool {
	return r.State == Running && r.record.Blocked() >= stallAfter && (r.record.Wait != nil || !r.record.Running[0].IsP2P())
}

// missingCalls returns the operation of a stuck rank, and the ranks that have not made the matching call.
func (r *Rank) missingCalls() (*observe.Operation, []int) {
	g, running := r.group, r.record.Running
	if o := &running[0]; !o.IsP2P() {
		return o, g.where(func(p *Rank) bool { return p.record != nil && p.record.Collectives < o.Seq })
	}
	for i, o := range running {
		if o.Peer == observe.AnyPeer { // no rank in particular owes it a message
			continue
		}
		matches := func(p observe.Operation) bool {
			opposite := (p.Name == observe.Send) != (o.Name == observe.Send)
			return p.IsP2P() && opposite && (p.Peer == r.Rank || p.Peer == observe.AnyPeer)
		}
		if peer := g.Ranks[o.Peer].record; peer != nil && !slices.ContainsFunc(peer.Running, matches) {
			return &running[i], []int{o.Peer}
		}
	}
	return &running[0], nil
}

// A process identifies a participant across its groups. Ranks that are goroutines share a PID.
type process struct {
	host            string
	pid, launchRank int
}

func (r *Rank) process() process { return process{r.Host, r.PID, r.record.Group.LaunchRank} }

// stuckRanks maps a process to its rank in a group in which it is stuck.
type stuckRanks map[process]*Rank

func blockedProcesses(groups []*Group) stuckRanks {
	blocked := stuckRanks{}
	for _, g := range groups {
		for _, rank := range g.where((*Rank).stuck) {
			blocked[g.Ranks[rank].process()] = &g.Ranks[rank]
		}
	}
	return blocked
}

// of returns r if it is stuck, else a stuck rank of the same process, else nil.
func (s stuckRanks) of(r *Rank) *Rank {
	if r.stuck() {
		return r
	}
	return s[r.process()]
}

// follow follows the dependencies of the stuck rank r through all groups. If they lead to a cycle or to
// ranks that are not stuck, it reports that and returns nil. Otherwise it returns the last rank.
func (s stuckRanks) follow(r *Rank) *Rank {
	for path := []*Rank{r}; ; path = append(path, r) {
		o, missing := r.missingCalls()
		if len(missing) == 0 {
			return r
		}
		peers := r.group.Ranks
		if causes := slices.DeleteFunc(slices.Clone(missing), func(p int) bool { return s.of(&peers[p]) != nil }); len(causes) > 0 {
			r.reportMissingCall(o, causes)
			return nil
		}
		r = s.of(&peers[missing[0]])
		if i := slices.Index(path, r); i >= 0 {
			reportDeadlock(path[i:])
			return nil
		}
	}
}

// findStall explains why ranks of g are stuck. The finding goes to the group that has the cause.
func (g *Group) findStall(blocked stuckRanks) {
	var unexplained []int
	for _, rank := range g.where((*Rank).stuck) {
		if last := blocked.follow(&g.Ranks[rank]); last == nil {
			return
		} else if last.group == g {
			unexplained = append(unexplained, rank)
		}
	}
	if len(unexplained) > 0 && len(g.Findings) == 0 && !slices.ContainsFunc(g.records, receivedRecently) {
		g.reportUnexplainedStall(unexplained)
	}
}

func receivedRecently(r *observe.Record) bool {
	return slices.ContainsFunc(r.Spans, func(s observe.Span) bool { return r.Time.Sub(s.End) < stallAfter })
}

func (r *Rank) reportMissingCall(o *observe.Operation, causes []int) {
	g, call := r.group, label(o)
	if g.has(MissingCall) {
		return
	}
	if o.IsP2P() {
		call = "the counterpart of " + call
	}
	g.report(MissingCall, causes, "%s did not call %s, for which %s has waited %s; it skipped the call or is busy elsewhere",
		g.name(causes...), call, g.name(r.Rank), formatDuration(r.record.Blocked()))
}

// reportDeadlock adds a finding to the group of the first rank in cycle.
func reportDeadlock(cycle []*Rank) {
	if slices.ContainsFunc(cycle, func(r *Rank) bool { return r.group.has(Deadlock) }) {
		return
	}
	g, involved := cycle[0].group, map[process]bool{}
	for _, r := range cycle {
		involved[r.process()] = true
	}
	ranks := g.where(func(r *Rank) bool { return r.record != nil && involved[r.process()] })
	scope, name := "of "+g.name(ranks...), func(r *Rank) string { return fmt.Sprint("rank ", r.Rank) }
	if slices.ContainsFunc(cycle, func(r *Rank) bool { return r.group != g }) {
		scope, name = "across groups", func(r *Rank) string { return fmt.Sprint("launch rank ", r.process().launchRank) }
	}
	var steps []string
	for i, r := range cycle[:min(len(cycle), maxListed)] {
		o, _ := r.missingCalls()
		steps = append(steps, fmt.Sprintf("%s waits in %s for %s", name(r), label(o), name(cycle[(i+1)%len(cycle)])))
	}
	g.report(Deadlock, ranks, "deadlock %s: %s; reorder the calls, or use Start or Batch", scope, strings.Join(steps, ", "))
}

// reportUnexplainedStall blames the ranks without a record, else the stuck ranks that wait for no peer,
// else all stuck ranks.
func (g *Group) reportUnexplainedStall(stuck []int) {
	if unknown := g.where(func(r *Rank) bool { return r.record == nil }); len(unknown) > 0 {
		g.report(Stalled, unknown, "%s is stuck on %s, and there is no record of %s",
			g.Ranks[stuck[0]].Operation, g.name(stuck...), g.name(unknown...))
		return
	}
	reason := "the transfer is very large or the network is losing packets"
	if local := g.where(func(r *Rank) bool { return r.stuck() && (r.WaitingFor == nil || *r.WaitingFor == r.Rank) }); len(local) > 0 {
		stuck, reason = local, "the time goes to local work, such as a user-defined operator, the GPU or Request.WaitEvent"
	}
	r := &g.Ranks[stuck[0]]
	g.report(Stalled, stuck, "%s has run for %s on %s although all ranks have called it; %s",
		r.Operation, formatDuration(r.record.Blocked()), g.name(stuck...), reason)
}
