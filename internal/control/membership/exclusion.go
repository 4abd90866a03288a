package membership

import (
	"context"
	"slices"
	"strings"
)

// An exclusion takes effect only when all other members have voted. One of them may be unable to vote, because it is
// waiting for the very member that is to be excluded. For example, rank 2 hangs, and rank 1 waits for its message in a
// subgroup without any time limit. Rank 0 times out and votes to exclude rank 2. The eviction would end the wait of
// rank 1, but the eviction needs the vote of rank 1.
//
// Rank 0 therefore announces whom it excludes. Rank 1 reads that, stops waiting for rank 2, and can then vote.
//
// In Node.Recover, rank 0 may not know who is stuck. It announces the recovery itself, and the other members then
// stop waiting for anyone.

// AnnounceExclusion makes the given ranks appear in Excluded on all members of g. It returns when the store has
// them, or when g has been replaced, the store has failed or ctx is done. It reports whether this call has added
// a rank. If several members announce the same ranks, the result is thus true for only one of them.
func (g *Generation) AnnounceExclusion(ctx context.Context, ranks []int) (added bool) {
	for state := range g.States(ctx) {
		notice := state.Notices[Exclusion]
		announced := strings.Fields(notice.Text)

		ids := slices.Clone(announced)
		for _, rank := range ranks {
			if id := g.Members[rank].ID; !slices.Contains(ids, id) {
				ids = append(ids, id)
			}
		}
		if state.Replaced || len(ids) == len(announced) {
			return false
		}

		// If another member posts first, the next state has its list, and this member adds its own ranks to that.
		posted, err := g.Post(ctx, Exclusion, notice, strings.Join(ids, " "))
		if posted || err != nil {
			return posted
		}
	}
	return false
}

// AnnounceRecovery makes Recovering true on all members of g, until g is replaced.
func (g *Generation) AnnounceRecovery(ctx context.Context) {
	_, _ = g.Post(ctx, Recovery, Notice{}, "") // if the store has failed, the vote reports that
}

// Recovering reports whether a member has called AnnounceRecovery on g, or on a group that g derives from.
func (g *Generation) Recovering() bool {
	return len(g.inheritedNotices(Recovery)) > 0
}

// Excluded returns the other ranks of g that a member is going to evict from g, or from a group that g derives from.
// It knows only of the exclusions that were passed to AnnounceExclusion.
func (g *Generation) Excluded() (ranks []int) {
	for _, text := range g.inheritedNotices(Exclusion) {
		for id := range strings.FieldsSeq(text) {
			if rank := g.Rank(id); rank >= 0 && rank != g.Self {
				ranks = append(ranks, rank)
			}
		}
	}
	return ranks
}

// inheritedNotices returns the texts of the notices of topic, in the lineage of g and in those that it derives from.
func (g *Generation) inheritedNotices(topic Topic) (texts []string) {
	n := g.node
	n.mu.Lock()
	defer n.mu.Unlock()

	for _, l := range append(slices.Clip(n.ancestors), n.lineage) {
		if notice := n.public[l][topicKeys[topic]]; notice.Revision != absent {
			texts = append(texts, string(notice.Value))
		}
	}
	return texts
}
