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

// AnnounceExclusion makes the given ranks appear in Excluded on all members of g. It returns when they do on this
// member, or when g has been replaced, the store has failed or ctx is done.
func (g *Generation) AnnounceExclusion(ctx context.Context, ranks []int) {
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
			return
		}

		// If another member posts first, the next state has its list, and this member adds its own ranks to that.
		if err := g.Post(ctx, Exclusion, notice, strings.Join(ids, " ")); err != nil {
			return
		}
	}
}

// Excluded returns the other ranks of g that a member is going to evict from g, or from a group that g derives from.
// It knows only of the exclusions that were passed to AnnounceExclusion.
func (g *Generation) Excluded() (ranks []int) {
	n := g.node
	n.mu.Lock()
	defer n.mu.Unlock()

	for _, l := range append(slices.Clip(n.ancestors), n.lineage) {
		notice := n.public[l][topicKeys[Exclusion]]
		for id := range strings.FieldsSeq(string(notice.Value)) {
			if rank := g.Rank(id); rank >= 0 && rank != g.Self {
				ranks = append(ranks, rank)
			}
		}
	}
	return ranks
}
