package membership

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/control/ranklist"
)

// Only the coordinator knows why a generation omits a member, but it may be the very member that is omitted. It
// therefore writes the reasons to the record, and one of the remaining members logs them.

// A Reason says why a member is evicted.
type Reason struct {
	LaunchRank int
	Text       string // a phrase without a subject, such as "exited"
}

func (r *Reason) code(c *codec) {
	c.int(&r.LaunchRank)
	c.string(&r.Text)
}

// Excluding returns v with the given ranks of r added to its exclusions. why is the text of their Reason.
func (v Vote) Excluding(r *Record, ranks []int, why string) Vote {
	v.Exclude = slices.Concat(v.Exclude, ranks)
	v.reasons = slices.Clone(v.reasons)
	for _, launchRank := range r.launchRanks(ranks) {
		v.reasons = append(v.reasons, Reason{LaunchRank: launchRank, Text: why})
	}
	return v
}

// whyEvicted returns the reason for which the next generation omits rank, although that has not left.
func (t *tally) whyEvicted(rank int) string {
	members := t.record.value.Members
	if i := slices.IndexFunc(t.failures, func(f Abort) bool { return f.Rank == rank }); i >= 0 {
		return t.failures[i].Detail
	}

	for voter, p := range t.requests {
		if p == nil || !slices.Contains(p.vote.Exclude, rank) {
			continue
		}
		isAboutRank := func(r Reason) bool { return r.LaunchRank == members[rank].LaunchRank }
		if i := slices.IndexFunc(p.vote.reasons, isAboutRank); i >= 0 {
			return p.vote.reasons[i].Text
		}
		return fmt.Sprintf("excluded by rank %d in Shrink", members[voter].LaunchRank)
	}

	if slices.Contains(t.agreement.value.failed, rank) {
		return "counted as failed in Agree"
	}
	return "just joined, and no rank with the state of the job remains"
}

// logEvictions logs one warning for each reason in g, if this member is the first of g that is not new.
func (g *Generation) logEvictions() {
	if g.Self != slices.IndexFunc(g.Members, func(m Member) bool { return !m.New }) {
		return
	}

	var texts []string // in their order in the record
	launchRanks := map[string][]int{}
	for _, r := range g.Reasons {
		if launchRanks[r.Text] == nil {
			texts = append(texts, r.Text)
		}
		launchRanks[r.Text] = append(launchRanks[r.Text], r.LaunchRank)
	}

	for _, text := range texts {
		slices.Sort(launchRanks[text])
		g.node.family.log.Warn(fmt.Sprintf("evicted %s: %s", ranklist.Phrase(launchRanks[text]), text),
			"rank", g.node.m.self.LaunchRank)
	}
}
