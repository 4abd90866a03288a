package bench

import (
	"fmt"
	"math"

	"github.com/ringo-ccl/ringo/internal/schedule"
)

// Collective is what is measured: one of package schedule's, or Barrier.
type Collective schedule.Collective

// Barrier moves no data, so package schedule does not know it.
const Barrier Collective = 0

// Collectives lists all of them.
func Collectives() (all []Collective) {
	for _, c := range schedule.Collectives() {
		all = append(all, Collective(c))
	}
	return append(all, Barrier)
}

// String returns the lower-case name of c, as ParseCollective reads it.
func (c Collective) String() string {
	if c == Barrier {
		return "barrier"
	}
	return schedule.Collective(c).String()
}

// ParseCollective returns the collective of that name.
func ParseCollective(name string) (Collective, error) {
	for _, c := range Collectives() {
		if c.String() == name {
			return c, nil
		}
	}
	return 0, fmt.Errorf("there is no collective %q", name)
}

// layout is that of arrays without elements, which are still to be counted. Each block
// is a chunk, and an array without blocks is one.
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

// BusFactor is what the algorithm bandwidth of c is multiplied by to get the bus
// bandwidth: how much of the array the busiest link carries at the least. Where ranks
// have blocks, that is all but a rank's own. What begins or ends on one rank goes through
// its link as a whole; so does a Scan, for which nccl-tests has no factor: all that a rank
// gets depends on others. An AllReduce is a ReduceScatter and an AllGather. The factor is
// NaN for a single rank, which has no link, and for a barrier, which has no array.
func (c Collective) BusFactor(ranks int) float64 {
	of := schedule.Collective(c)
	others := float64(ranks-1) / float64(ranks)
	switch {
	case ranks < 2 || c == Barrier:
		return math.NaN()
	case of.HasBlocks():
		return others
	case of.Rooted() || of.NumInputs(0, ranks) < ranks:
		return 1
	}
	return 2 * others
}
