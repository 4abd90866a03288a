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

// This file explains why a job has stopped. One fault shows in every group of the process that has it, and
// in the groups of all processes that wait for that one. The search therefore covers all groups together,
// and reports each process once.

// StuckAfter is how long a rank must have been blocked to count as stuck.
const StuckAfter = 2 * time.Second

// hasWaitedLong reports whether the callers of r have been blocked for StuckAfter.
func hasWaitedLong(r *observe.Record) bool { return len(r.Blocking()) > 0 && r.Blocked() >= StuckAfter }

// IsStuck reports whether r is blocked in operations that are not expected to complete, or was until an abort.
func IsStuck(r *observe.Record) bool {
	return isStillStuck(r) || slices.ContainsFunc(r.Operations, func(o observe.Operation) bool { return wasAborted(r, &o) })
}

// IsStuckIn is like [IsStuck] for one operation of r.
func IsStuckIn(r *observe.Record, o *observe.Operation) bool {
	if o.End != 0 {
		return wasAborted(r, o)
	}
	return !o.Background && isStillStuck(r)
}

func isStillStuck(r *observe.Record) bool {
	blocking := r.Blocking()
	if len(blocking) == 0 || blocking[0].Peer == observe.AnyPeer { // a server may wait for its clients forever
		return false
	}
	return r.Abort != nil || hasWaitedLong(r)
}

// wasAborted reports whether o is a collective that the abort of r has ended. A dump shows it as running, and a
// later record as failed. Messages do not count, because an abort also ends those that nobody waits for.
func wasAborted(r *observe.Record, o *observe.Operation) bool {
	return r.Abort != nil && o.Failed && !o.IsP2P()
}

// A process identifies a participant across its groups. Ranks that are goroutines share a PID.
type process struct {
	host            string
	pid, launchRank int
}

// process returns the identity of r. It is zero if r has left no dump, or has not joined.
func (r *Rank) process() process {
	if r.Host == "" && r.record == nil {
		return process{}
	}
	return process{host: r.Host, pid: r.PID, launchRank: r.LaunchRank}
}

// A processSet never contains the zero process, because ranks without an identity may all be different.
type processSet map[process]bool

// addNew adds the given ranks of g to s, and returns those that it did not contain.
func (s processSet) addNew(g *Group, ranks []int) (added []int) {
	for _, rank := range ranks {
		p := g.Ranks[rank].process()
		if !s[p] {
			added = append(added, rank)
		}
		s[p] = p != process{}
	}
	return added
}

// findFaults reports everything that keeps the job from making progress. It returns the search of the waits.
func findFaults(groups []*Group) *stallSearch {
	for _, g := range groups {
		g.findMismatch()
	}
	blamed := findAborts(groups)

	s := newStallSearch(groups)
	findSilentRanks(groups, s.reported)
	maps.Copy(s.reported, blamed) // only now, because an abort does not tell that a process is still frozen
	for _, g := range groups {
		g.findAbsentRanks()
		g.findPartition()
	}
	s.run(groups)
	return s
}

// findMismatch reports the first collective whose calls differ, and blames the minority.
func (g *Group) findMismatch() {
	ranksByCall := map[uint64]map[string][]int{} // by sequence number
	for _, r := range g.records {
		for _, o := range slices.Concat(r.Operations, r.Running) {
			if o.Call == "" {
				continue
			}
			if ranksByCall[o.Seq] == nil {
				ranksByCall[o.Seq] = map[string][]int{}
			}
			ranksByCall[o.Seq][o.Call] = append(ranksByCall[o.Seq][o.Call], r.Group.Rank)
		}
	}

	for _, seq := range slices.Sorted(maps.Keys(ranksByCall)) {
		if ranks := ranksByCall[seq]; len(ranks) > 1 {
			g.reportMismatch(ranks)
			return
		}
	}
}

// reportMismatch is given the ranks that have made each call. A tie goes against the higher rank.
func (g *Group) reportMismatch(ranks map[string][]int) {
	rarestFirst := func(a, b string) int {
		return cmp.Or(len(ranks[a])-len(ranks[b]), ranks[b][0]-ranks[a][0])
	}
	calls := slices.SortedFunc(maps.Keys(ranks), rarestFirst)
	rare := calls[0]
	common := calls[len(calls)-1]

	g.report(Mismatch, ranks[rare], "mismatched calls: %s called %s, but %s called %s; check for different arguments or a skipped collective",
		g.name(ranks[rare]...), rare, g.name(ranks[common]...), common)
}

// abort returns the error that has aborted g, or nil, and the rank that it blames, if any.
func (g *Group) abort() (abort *observe.Abort, blamed []int) {
	for _, r := range g.records {
		if r.Abort != nil {
			return r.Abort, g.where(func(rank *Rank) bool { return rank.Rank == r.Abort.Rank })
		}
	}
	return nil, nil
}

// findVictims returns the launch ranks of the processes that another has held up or brought down. Such a
// process has a group that was aborted because of another. That alone does not suffice: the process that
// hangs also sees its groups fail when its victims exit.
func findVictims(groups []*Group) map[int]bool {
	wasWaiting := map[int]bool{} // in a group that blames another; there is a key for all its members
	sawOwnBlame := map[int]bool{}
	for _, g := range groups {
		for _, r := range g.records {
			self := r.Group.LaunchRank
			switch {
			case r.Abort == nil || r.Abort.Rank < 0:
			case r.Abort.Rank == r.Group.Rank:
				sawOwnBlame[self] = true
			default:
				wasWaiting[self] = wasWaiting[self] || len(r.Blocking()) > 0
			}
		}
	}

	victims := map[int]bool{}
	for launchRank, waiting := range wasWaiting {
		victims[launchRank] = waiting || !sawOwnBlame[launchRank]
	}
	return victims
}

// findAborts reports the aborted groups, except those that blame the victim of a fault in another group.
// It returns the processes that it has named.
func findAborts(groups []*Group) processSet {
	victims := findVictims(groups)
	var aborted, causes []*Group
	for _, g := range groups {
		abort, blamed := g.abort()
		if abort == nil {
			continue
		}
		aborted = append(aborted, g)
		if len(blamed) == 0 || !victims[g.records[0].Group.LaunchRankOf(blamed[0])] {
			causes = append(causes, g)
		}
	}
	if len(causes) == 0 { // the processes blame each other
		causes = aborted
	}

	reported := processSet{}
	for _, g := range causes {
		abort, blamed := g.abort()
		if len(blamed) == 0 || len(reported.addNew(g, blamed)) > 0 {
			g.report(Aborted, blamed, "group %q was aborted: %s", g.Name, abort.Error)
		}
	}
	return reported
}

// findAbsentRanks reports the ranks that Join is waiting for.
func (g *Group) findAbsentRanks() {
	absent := g.where(func(r *Rank) bool { return r.State == NotJoined })
	if len(absent) > 0 {
		g.report(MissingCall, absent, "Join is waiting for %s; check that all ranks have started, with the same store, job ID and token",
			g.name(absent...))
	}
}

// silences lists what the ping of a peer says about a rank without a reply, from most to least conclusive.
var silences = []struct {
	ping   string
	cause  Cause
	reason string
}{
	{observe.Unresponsive, Frozen, "the host accepts connections, so the process is frozen (stopped, swapped out or in a debugger)"},
	{observe.Unreachable, Partition, "peers cannot connect either, so there is a network partition or the host is down"},
	{"", Silent, "the process is frozen, overloaded, still connecting or cut off from the store"},
}

// findSilentRanks reports the processes without a reply, and adds them to reported.
func findSilentRanks(groups []*Group, reported processSet) {
	for _, silence := range silences {
		for _, g := range groups {
			pings := g.failedPings()
			silent := g.where(func(r *Rank) bool { return r.State == NoResponse && pings[r.Rank] == silence.ping })
			if ranks := reported.addNew(g, silent); len(ranks) > 0 {
				g.report(silence.cause, ranks, "no response from %s; %s", g.name(ranks...), silence.reason)
			}
		}
	}
}

// failedPings returns the values of observe.Wait.Ping by the rank that was pinged.
func (g *Group) failedPings() map[int]string {
	pings := map[int]string{}
	for _, r := range g.records {
		if r.Wait != nil && r.Wait.Ping != "" {
			pings[r.Wait.Peer] = r.Wait.Ping
		}
	}
	return pings
}

// findPartition reports links that are down although both ends reach the store.
func (g *Group) findPartition() {
	for _, r := range g.records {
		wait := r.Wait
		linkIsDown := wait != nil && wait.Ping == observe.Unreachable && g.Ranks[wait.Peer].record != nil
		if linkIsDown && len(g.findings) < maxListed {
			g.report(Partition, []int{wait.Peer, r.Group.Rank},
				"network partition: %s is waiting for %s and cannot connect to it, although both reach the store; "+
					"check the routes and firewalls in both directions", g.name(r.Group.Rank), g.name(wait.Peer))
		}
	}
}

// A wait is a rank that has been blocked for StuckAfter.
type wait struct {
	*Rank
	op      *observe.Operation
	blocked time.Duration
	// missing holds the ranks of the group that have not made the matching call. If op accepts any source,
	// one of them would do.
	missing []int
}

// newWait returns nil unless r is stuck.
func newWait(r *Rank) *wait {
	if r.record == nil || !hasWaitedLong(r.record) {
		return nil
	}

	blocking := r.record.Blocking()
	w := &wait{Rank: r, op: &blocking[0], blocked: r.record.Blocked()}
	if w.op.IsP2P() {
		w.findCounterparts(blocking)
	} else {
		w.missing = r.group.where(func(peer *Rank) bool { return peer.record != nil && w.needs(peer.record) })
	}
	return w
}

// needs reports whether the collective or control operation of w lacks the call of a peer.
func (w *wait) needs(peer *observe.Record) bool {
	if !w.op.Control {
		return peer.Collectives < w.op.Seq
	}

	// Agree and Shrink do not wait for a rank that is in Shrink, Grow or Close.
	isDeparting := slices.ContainsFunc(peer.Control, func(o observe.Operation) bool {
		return o.End == 0 && (o.Name == observe.Shrink || o.Name == observe.Grow || o.Name == observe.Close)
	})
	switch w.op.Name {
	case observe.Agree:
		hasAgreed := slices.ContainsFunc(peer.Control, func(o observe.Operation) bool { return o.Name == observe.Agree && o.Seq >= w.op.Seq })
		return !hasAgreed && !isDeparting
	case observe.Shrink:
		return !isDeparting
	case observe.Close:
		isReceiver := w.record.Wait != nil && w.record.Wait.Peer == peer.Group.Rank
		return isReceiver && !isDeparting && len(peer.Running) == 0
	}
	return false // a step that follows a collective, so all ranks are in the call
}

// findCounterparts sets w.op and w.missing, given the sends and receives that callers wait for.
func (w *wait) findCounterparts(messages []observe.Operation) {
	for i := range messages {
		o := &messages[i]
		if o.Peer == observe.AnyPeer || !w.lacksCounterpart(o) {
			continue
		}
		if len(w.missing) == 0 {
			w.op = o
		}
		if o.Name == w.op.Name { // a finding names one kind of call
			w.missing = append(w.missing, o.Peer)
		}
	}
	slices.Sort(w.missing)

	if w.acceptsAnySource() {
		w.missing = w.group.where(func(peer *Rank) bool { return peer.record != nil && peer != w.Rank })
	}
}

// lacksCounterpart reports whether the peer of o is known to have no operation that could match it.
func (w *wait) lacksCounterpart(o *observe.Operation) bool {
	matches := func(other observe.Operation) bool {
		opposite := (other.Name == observe.Send) != (o.Name == observe.Send)
		return other.IsP2P() && opposite && (other.Peer == w.Rank.Rank || other.Peer == observe.AnyPeer)
	}
	peer := w.group.Ranks[o.Peer].record
	return peer != nil && !slices.ContainsFunc(peer.Running, matches)
}

func (w *wait) acceptsAnySource() bool { return w.op.Peer == observe.AnyPeer }

// A stallSearch follows the waits of stuck ranks through all groups, to the processes that cause them.
type stallSearch struct {
	waits     map[*Rank]*wait
	byProcess map[process]*wait // any one of its waits for particular ranks
	reported  processSet
	ends      map[*wait]*wait // the results of follow
	origins   map[*wait]*Rank // the results of origin
}

func newStallSearch(groups []*Group) *stallSearch {
	s := &stallSearch{
		waits:     map[*Rank]*wait{},
		byProcess: map[process]*wait{},
		reported:  processSet{},
		ends:      map[*wait]*wait{},
		origins:   map[*wait]*Rank{},
	}
	for _, g := range groups {
		for i := range g.Ranks {
			w := newWait(&g.Ranks[i])
			if w == nil {
				continue
			}
			s.waits[w.Rank] = w
			if !w.acceptsAnySource() {
				s.byProcess[w.process()] = w
			}
		}
	}
	return s
}

// waitOf returns the wait of r, else that of its process in another group, else nil. A receive from any
// source comes last.
func (s *stallSearch) waitOf(r *Rank) *wait {
	w := s.waits[r]
	if w == nil || w.acceptsAnySource() {
		return cmp.Or(s.byProcess[r.process()], w)
	}
	return w
}

// run explains the stuck ranks. A finding goes to the group that has the cause.
func (s *stallSearch) run(groups []*Group) {
	// A receive from any source is no fault in itself. A coordinator spends most of its time in one.
	var waits []*wait
	for _, g := range groups {
		if g.hasKnownFault() {
			continue
		}
		for i := range g.Ranks {
			if w := s.waits[&g.Ranks[i]]; w != nil && !w.acceptsAnySource() {
				waits = append(waits, w)
			}
		}
	}

	// The first wait that leads to a process describes it, and the longest is the closest to the cause.
	slices.SortStableFunc(waits, func(a, b *wait) int { return cmp.Compare(b.blocked, a.blocked) })
	unexplained := map[*Group][]int{}
	explained := map[*Group]bool{}
	for _, w := range waits {
		switch end := s.follow(w, nil); {
		case end == nil:
			explained[w.group] = true
		case end.group == w.group:
			unexplained[w.group] = append(unexplained[w.group], w.Rank.Rank)
		}
	}

	for _, g := range groups {
		abort, _ := g.abort()
		dataFlows := slices.ContainsFunc(g.records, receivedRecently)
		if stuck := unexplained[g]; len(stuck) > 0 && !explained[g] && abort == nil && !dataFlows {
			slices.Sort(stuck)
			s.reportUnexplained(g, stuck)
		}
	}
}

// hasKnownFault reports whether g is bound to stall. An abort does not count, because a stall may have
// caused it.
func (g *Group) hasKnownFault() bool {
	hasSilentRank := slices.ContainsFunc(g.Ranks, func(r Rank) bool { return r.State == NoResponse })
	return hasSilentRank || g.has(Mismatch) || g.has(Partition)
}

func receivedRecently(r *observe.Record) bool {
	return slices.ContainsFunc(r.Spans, func(s observe.Span) bool { return r.Time.Sub(s.End) < StuckAfter })
}

// follow follows the dependencies of w, which the waits in path lead to. If they end in a cycle or at
// processes that are not stuck, it reports that and returns nil. Otherwise it returns the last wait.
func (s *stallSearch) follow(w *wait, path []*wait) (end *wait) {
	if known, ok := s.ends[w]; ok {
		return known
	}
	if i := slices.Index(path, w); i >= 0 {
		reportDeadlock(path[i:])
		return nil
	}
	defer func() { s.ends[w] = end }()

	if len(w.missing) == 0 {
		return w
	}
	if causes := s.causesOf(w); len(causes) > 0 {
		s.reportMissingCall(w, causes)
		return nil
	}
	return s.follow(s.waitOf(&w.group.Ranks[w.missing[0]]), append(path, w))
}

// origin returns the rank at which the dependencies of w end, or nil if they form a cycle. Unlike follow, it
// goes on where no call is known to be missing, and so also finds a rank that is frozen or busy within its call.
func (s *stallSearch) origin(w *wait) (origin *Rank) {
	if known, ok := s.origins[w]; ok {
		return known
	}
	s.origins[w] = nil // for a cycle that returns to w
	defer func() { s.origins[w] = origin }()

	if causes := s.causesOf(w); len(causes) > 0 {
		return &w.group.Ranks[causes[0]]
	}

	var peer *Rank
	switch {
	case len(w.missing) > 0:
		peer = &w.group.Ranks[w.missing[0]]
	case w.waitsForPeer():
		peer = &w.group.Ranks[*w.WaitingFor]
	default:
		return w.Rank
	}

	if next := s.waitOf(peer); next != nil {
		return s.origin(next)
	}
	return peer
}

// setBlockers sets Process.blocker of the stuck processes whose waits end at one of the blamed launch ranks. Any
// other end is a matter of chance, as in the middle of a long transfer.
func (s *stallSearch) setBlockers(processes []*Process, blamed []int) {
	for _, p := range processes {
		w := s.waitOf(p.Current)
		if w == nil || w.acceptsAnySource() {
			continue
		}

		origin := s.origin(w)
		if origin != nil && origin.LaunchRank != p.LaunchRank && slices.Contains(blamed, origin.LaunchRank) {
			p.blocker = origin
		}
	}
}

// causesOf returns the missing ranks of w that are not waiting for another rank in turn.
func (s *stallSearch) causesOf(w *wait) (causes []int) {
	for _, rank := range w.missing {
		next := s.waitOf(&w.group.Ranks[rank])

		// If no rank is left that could send, a receive from any source is probably not what the process
		// hangs in. It may be that of a goroutine that listens for commands.
		listens := next != nil && next.acceptsAnySource() && !s.anyRunning(next)
		if next == nil || listens {
			causes = append(causes, rank)
		}
	}
	return causes
}

// anyRunning reports whether some missing rank of w is not stuck.
func (s *stallSearch) anyRunning(w *wait) bool {
	return slices.ContainsFunc(w.missing, func(rank int) bool { return s.waitOf(&w.group.Ranks[rank]) == nil })
}

// reportMissingCall reports those of causes that no finding names yet.
func (s *stallSearch) reportMissingCall(w *wait, causes []int) {
	g := w.group
	causes = s.reported.addNew(g, causes)
	if len(causes) == 0 || len(g.findings) >= maxListed {
		return
	}

	var omission string
	switch {
	case w.op.Name == observe.Close:
		omission = "did not receive the data that was sent before close"
	case w.op.IsP2P():
		omission = "did not call the counterpart of " + label(w.op)
	default:
		omission = "did not call " + label(w.op)
	}
	g.report(MissingCall, causes, "%s %s, for which %s has waited %s; it skipped the call or is busy elsewhere",
		g.name(causes...), omission, g.name(w.Rank.Rank), formatDuration(w.blocked))
}

// reportDeadlock adds a finding to the group of the first rank in cycle.
func reportDeadlock(cycle []*wait) {
	if slices.ContainsFunc(cycle, func(w *wait) bool { return w.group.has(Deadlock) }) {
		return
	}

	g := cycle[0].group
	involved := processSet{}
	for _, w := range cycle {
		involved[w.process()] = true
	}
	ranks := g.where(func(r *Rank) bool { return involved[r.process()] })

	scope := "of " + g.name(ranks...)
	if slices.ContainsFunc(cycle, func(w *wait) bool { return w.group != g }) {
		scope = "across groups"
	}

	var steps []string
	for i, w := range cycle[:min(len(cycle), maxListed)] {
		next := cycle[(i+1)%len(cycle)]
		steps = append(steps, fmt.Sprintf("rank %d waits in %s for rank %d", w.process().launchRank, label(w.op), next.process().launchRank))
	}
	g.report(Deadlock, ranks, "deadlock %s: %s; reorder the calls, or use Start or Batch", scope, strings.Join(steps, ", "))
}

// reportUnexplained blames the ranks of g without a record, else the stuck ranks that wait for no peer,
// else all stuck ranks.
func (s *stallSearch) reportUnexplained(g *Group, stuck []int) {
	w := s.waits[&g.Ranks[stuck[0]]]
	if unknown := g.where(func(r *Rank) bool { return r.record == nil }); len(unknown) > 0 {
		if ranks := s.reported.addNew(g, unknown); len(ranks) > 0 {
			g.report(Stalled, ranks, "%s is stuck on %s, and there is no record of %s", label(w.op), g.name(stuck...), g.name(ranks...))
		}
		return
	}

	local := g.where(func(r *Rank) bool {
		return s.waits[r] != nil && !r.waitsForPeer() && !s.waits[r].acceptsAnySource()
	})
	reason := "the transfer is very large or the network is losing packets"
	switch {
	case w.op.Control && w.op.Name != observe.Close:
		reason = "it is waiting for the store, for new connections or for a spare"
	case len(local) > 0:
		stuck = local
		w = s.waits[&g.Ranks[local[0]]]
		reason = "the time goes to local work, such as a user-defined operator, the GPU or Request.WaitEvent"
	}

	// On an overloaded host, even a small collective can take seconds.
	if float64(w.blocked) < float64(StuckAfter)*w.contention() {
		return
	}
	g.report(Stalled, stuck, "%s has run for %s on %s although all ranks have called it; %s",
		label(w.op), formatDuration(w.blocked), g.name(stuck...), reason)
}
