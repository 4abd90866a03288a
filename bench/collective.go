package bench

import (
	"fmt"
	"math"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// Collective identifies the operation to benchmark. Use [ParseCollective] or [Collectives] to
// obtain one.
type Collective schedule.Collective

// Barrier is the only collective that moves no data.
const Barrier Collective = 0

// Collectives returns all collectives that can be benchmarked.
func Collectives() (all []Collective) {
	for _, c := range schedule.Collectives() {
		all = append(all, Collective(c))
	}
	return append(all, Barrier)
}

// String returns the lowercase name of c, as accepted by [ParseCollective].
func (c Collective) String() string {
	if c == Barrier {
		return "barrier"
	}
	return schedule.Collective(c).String()
}

// ParseCollective returns the collective with the given name, such as "allreduce".
func ParseCollective(name string) (Collective, error) {
	for _, c := range Collectives() {
		if c.String() == name {
			return c, nil
		}
	}
	return 0, fmt.Errorf("bench: unknown collective %q", name)
}

// layout returns the buffer layout of c; the caller sets Elem and Count. Each per-rank block is one
// chunk, and a buffer that is not divided into blocks is a single chunk.
func (c Collective) layout(ranks, root int) schedule.Layout {
	l := schedule.Layout{Collective: schedule.Collective(c), Ranks: ranks, Chunks: 1}
	if l.Collective.Rooted() {
		l.Root = root
	}
	if l.Collective.HasBlocks() {
		l.Chunks = ranks
	}
	if l.Collective.HasPairBlocks() {
		l.Chunks = ranks * ranks
	}
	return l
}

// BusFactor returns busbw/algbw for c on P ranks, as defined in doc/PERFORMANCE.md of nccl-tests.
// It is the minimum traffic on the busiest link relative to the message size:
//
//	AllReduce                                            2(P-1)/P
//	ReduceScatter, AllGather, AllToAll, Gather, Scatter  (P-1)/P
//	Broadcast, Reduce, Scan                              1
//
// nccl-tests has no Scan; its factor is 1 because a rank's entire result depends on other ranks.
// BusFactor returns NaN for a single rank and for Barrier.
func (c Collective) BusFactor(ranks int) float64 {
	collective := schedule.Collective(c)
	others := float64(ranks-1) / float64(ranks)
	switch {
	case ranks < 2 || c == Barrier:
		return math.NaN()
	case collective.HasBlocks():
		return others
	case collective.Rooted() || collective.NumInputs(0, ranks) < ranks:
		return 1
	}
	return 2 * others
}
