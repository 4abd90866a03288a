package view

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/ringo-ccl/ringo/internal/control/ranklist"
	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/observe"
)

// A trace holds the records of one group, on one clock.
type trace struct {
	ID          int           `json:"id"`
	Label       string        `json:"label"` // unique within its source
	Group       observe.Group `json:"group"`
	Members     []process     `json:"members"` // by rank
	Collectives []*collective `json:"collectives,omitempty"`
	Typical     int           `json:"typical"` // index of the collective to show first
	// Omitted has a sentence for each reason why Collectives lacks some that the job timeline shows.
	Omitted []string `json:"omitted,omitempty"`

	records []*observe.Record // by ascending rank; some may be missing
}

// A collective summarizes one operation over the ranks that timed it.
type collective struct {
	Seq        uint64       `json:"seq"`
	Name       string       `json:"name"`
	Algorithm  string       `json:"algorithm"`
	Bytes      int          `json:"bytes"`
	Offset     observe.Time `json:"offset"` // of its start in the job timeline
	Duration   observe.Time `json:"duration"`
	Incomplete bool         `json:"incomplete,omitempty"`
	Stuck      bool         `json:"stuck,omitempty"`
	// Plan is nil if no record names it. PlanSeq is the collective under which the page loads the plan: the first
	// of the trace with the same plan, or this one if Plan is nil.
	Plan    *observe.Plan `json:"plan,omitempty"`
	PlanSeq uint64        `json:"planSeq"`

	start, end observe.Time
	traced     int // number of ranks that still have spans of it
}

func newTraces(records []*observe.Record) (traces []*trace) {
	for _, group := range observe.ByGroup(records) {
		t := &trace{Group: group[0].Group, records: group}
		t.setCollectives(summarize(group))
		traces = append(traces, t)
	}
	setMembers(traces)
	setLabels(traces)
	return traces
}

// setLabels names the traces. Groups with the same name also get their members, and a number if those are
// the same too.
func setLabels(traces []*trace) {
	for _, t := range traces {
		t.Label = fmt.Sprintf("%s, generation %d", t.Group.Name, t.Group.Generation)
	}

	for _, alike := range sameLabels(traces) {
		for _, t := range alike {
			var launchRanks []int
			for _, p := range t.Members {
				launchRanks = append(launchRanks, p.Rank)
			}
			slices.Sort(launchRanks)
			t.Label += ", " + ranklist.Phrase(launchRanks)
		}
	}

	for _, alike := range sameLabels(traces) {
		slices.SortStableFunc(alike, func(a, b *trace) int { return cmp.Compare(firstTime(a.records[0]), firstTime(b.records[0])) })
		for i, t := range alike {
			t.Label += fmt.Sprintf(" (%d of %d)", i+1, len(alike))
		}
	}
}

// sameLabels returns the traces whose label is not unique, by label.
func sameLabels(traces []*trace) map[string][]*trace {
	byLabel := map[string][]*trace{}
	for _, t := range traces {
		byLabel[t.Label] = append(byLabel[t.Label], t)
	}
	maps.DeleteFunc(byLabel, func(_ string, alike []*trace) bool { return len(alike) == 1 })
	return byLabel
}

// setMembers identifies the members of all traces. One without a record may have one in another group.
func setMembers(traces []*trace) {
	hostOf := map[int]string{} // by launch rank
	for _, t := range traces {
		for _, r := range t.records {
			hostOf[r.Group.LaunchRank] = r.Group.Host
		}
	}

	for _, t := range traces {
		t.Members = make([]process, t.Group.Size)
		for rank := range t.Members {
			launchRank := t.Group.LaunchRankOf(rank)
			t.Members[rank] = process{Rank: launchRank, Host: hostOf[launchRank]}
		}
		for _, r := range t.records {
			t.Members[r.Group.Rank] = processOf(&r.Group)
		}
	}
}

// record returns the record of a rank, or nil.
func (t *trace) record(rank int) *observe.Record {
	i, found := slices.BinarySearchFunc(t.records, rank, func(r *observe.Record, rank int) int { return r.Group.Rank - rank })
	if !found {
		return nil
	}
	return t.records[i]
}

// timedOperations returns the operations of r whose start is known. Of the running ones, it returns only the one
// that a caller is blocked in and the collective, because a receive may be posted long before it is needed.
func timedOperations(r *observe.Record) []observe.Operation {
	all := slices.Clone(r.Operations)
	for _, o := range r.Control {
		if o.End != 0 {
			all = append(all, o)
		}
	}

	blocking, isBlocked := blockingOperation(r)
	if isBlocked {
		all = append(all, blocking)
	}
	hasCollective := len(r.Running) > 0 && isCollective(&r.Running[0])
	if hasCollective && (!isBlocked || !isCollective(&blocking)) {
		background := r.Running[0]
		background.Background = true
		all = append(all, background)
	}
	return slices.DeleteFunc(all, func(o observe.Operation) bool { return o.Start == 0 })
}

// blockingOperation returns an operation that a caller is blocked in. It sets the stall to the wait in progress,
// which is assumed to have begun when the caller did, or after the latest span.
func blockingOperation(r *observe.Record) (o observe.Operation, ok bool) {
	blocking := r.Blocking()
	if len(blocking) == 0 {
		return o, false
	}
	if r.Wait == nil || r.Wait.Peer == r.Group.Rank { // its own rank stands for the GPU
		return blocking[0], true
	}

	// Of several messages, prefer one of the awaited peer.
	i := slices.IndexFunc(blocking, func(o observe.Operation) bool { return o.Peer == r.Wait.Peer })
	o = blocking[max(i, 0)]
	o.Stall = observe.Stall{Peer: r.Wait.Peer, Start: max(o.Start, o.Awaited), End: r.Time}
	if n := len(r.Spans); n > 0 {
		o.Stall.Start = max(o.Stall.Start, r.Spans[n-1].End)
	}
	return o, true
}

func isCollective(o *observe.Operation) bool { return !o.IsP2P() && !o.Control }

// timedCollectives returns the collectives among timedOperations(r), including their time ahead of their turn.
func timedCollectives(r *observe.Record) []observe.Operation {
	collectives := slices.DeleteFunc(timedOperations(r), func(o observe.Operation) bool { return !isCollective(&o) })
	for i, o := range collectives {
		collectives[i].Start -= observe.Time(o.Ahead)
	}
	return collectives
}

// summarize merges the ranks' views of each collective, and returns the results in order.
func summarize(group []*observe.Record) []*collective {
	bySeq := map[uint64]*collective{}
	for _, r := range group {
		for _, o := range timedCollectives(r) {
			c := bySeq[o.Seq]
			if c == nil {
				c = &collective{Seq: o.Seq, Name: o.Name, Algorithm: o.Algorithm, Plan: o.Plan, start: o.Start}
				bySeq[o.Seq] = c
			}

			c.start = min(c.start, o.Start)
			c.end = max(c.end, cmp.Or(o.End, r.Time))
			c.Duration = c.end - c.start
			c.Bytes = max(c.Bytes, o.Bytes)
			c.Incomplete = c.Incomplete || o.End == 0 || o.Failed
			c.Stuck = c.Stuck || diagnose.IsStuckIn(r, &o)
			if len(r.Spans) > 0 && r.Spans[0].Seq < o.Seq { // the oldest collective may have lost some
				c.traced++
			}
		}
	}
	return slices.SortedFunc(maps.Values(bySeq), func(a, b *collective) int { return cmp.Compare(a.Seq, b.Seq) })
}

// setCollectives sets t.Collectives and what depends on them.
func (t *trace) setCollectives(collectives []*collective) {
	t.Collectives = collectives
	t.Typical = typicalIndex(collectives)

	first := map[observe.Plan]uint64{}
	for _, c := range collectives {
		c.PlanSeq = c.Seq
		if c.Plan != nil {
			c.PlanSeq = cmp.Or(first[*c.Plan], c.Seq)
			first[*c.Plan] = c.PlanSeq
		}
	}
}

// typicalIndex returns the index of the stuck collective if there is one. Otherwise it selects the median
// duration among the largest collectives with the most complete data.
func typicalIndex(collectives []*collective) int {
	if len(collectives) == 0 {
		return 0
	}
	if i := slices.IndexFunc(collectives, func(c *collective) bool { return c.Stuck }); i >= 0 {
		return i
	}

	compare := func(a, b *collective) int { return cmp.Or(a.traced-b.traced, cmp.Compare(a.Bytes, b.Bytes)) }
	best := slices.MaxFunc(collectives, compare)
	similar := slices.DeleteFunc(slices.Clone(collectives), func(c *collective) bool { return compare(c, best) != 0 })

	slices.SortFunc(similar, func(a, b *collective) int { return cmp.Compare(a.Duration, b.Duration) })
	return slices.Index(collectives, similar[len(similar)/2])
}

func (t *trace) hasStuckCollective() bool {
	return len(t.Collectives) > 0 && t.Collectives[t.Typical].Stuck
}

// indexOf returns the index of collective seq in t.Collectives, or -1.
func (t *trace) indexOf(seq uint64) int {
	return slices.IndexFunc(t.Collectives, func(c *collective) bool { return c.Seq == seq })
}
