package membership

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/runclock"
)

// An exclusion takes effect only when all other members have voted. One of them may be unable to vote, because it is
// waiting for the very member that is to be excluded. For example, rank 2 hangs, and rank 1 waits for its message in a
// subgroup without any time limit. Rank 0 times out and votes to exclude rank 2. The eviction would end the wait of
// rank 1, but the eviction needs the vote of rank 1.
//
// Rank 0 therefore announces whom it excludes. Rank 1 reads that, stops waiting for rank 2, and can then vote.
//
// In a Change with Patience, rank 0 may not know who is stuck. It also announces that it is recovering, and the other
// members then stop waiting for anyone.

// announcementDelay is how long a member waits for the votes of the others before it makes its announcements. Usually
// all have voted by then, and the store is spared the writes.
const announcementDelay = time.Second

// announceLater makes the announcements for vote in the background, unless stop is called within announcementDelay. If
// ctx leaves little time, the delay is shorter, so that the members whose calls are interrupted can still vote.
func (g *Generation) announceLater(ctx context.Context, vote *Vote) (stop func()) {
	if len(vote.Exclude) == 0 && !vote.interrupts {
		return func() {}
	}

	sys := g.node.sys
	delay := runclock.Remaining(ctx, 4*announcementDelay) / 4
	ctx, cancel := context.WithCancel(ctx)
	announcing := taskGroup{sys: sys}
	announcing.start(func() {
		sleep(ctx, sys, delay)
		g.announceExclusion(ctx, vote.Exclude)
		if vote.interrupts && ctx.Err() == nil {
			_, _ = g.Post(ctx, Recovery, Notice{}, "") // if the store has failed, the vote reports that
		}
	})

	return func() {
		cancel()
		announcing.wait()
	}
}

// announceExclusion makes the given ranks appear in Excluded on all members of g. It returns when the store has
// them, or when g has been replaced, the store has failed or ctx is done.
func (g *Generation) announceExclusion(ctx context.Context, ranks []int) {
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
		posted, err := g.Post(ctx, Exclusion, notice, strings.Join(ids, " "))
		if posted || err != nil {
			return
		}
	}
}

// Recovering reports whether a member has announced that it is recovering g, or a group that g derives from.
func (g *Generation) Recovering() bool {
	return len(g.inheritedNotices(Recovery)) > 0
}

// Excluded returns the other ranks of g that a member is going to evict from g, or from a group that g derives from.
// It knows only of the exclusions that were passed to announceExclusion.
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
