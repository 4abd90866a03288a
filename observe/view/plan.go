package view

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
)

// maxChunks keeps the grid within the size limit of a canvas.
const maxChunks = 1024

type algorithms struct {
	Collective string   `json:"collective"`
	Names      []string `json:"names"`
}

func listAlgorithms() (all []algorithms) {
	for _, c := range schedule.Collectives() {
		all = append(all, algorithms{c.String(), schedule.Names(c)})
	}
	return all
}

// A plan is the JSON form of [verify.Replay].
type plan struct {
	Ranks   int     `json:"ranks"`
	Chunks  int     `json:"chunks"`
	Reduces bool    `json:"reduces"`
	Hosts   [][]int `json:"hosts"` // the ranks of each
	Rounds  []round `json:"rounds"`
}

type round struct {
	Transfers []transfer `json:"transfers"`
	Updates   []update   `json:"updates"`
}

type transfer struct {
	From    int  `json:"from"`
	To      int  `json:"to"`
	Lo      int  `json:"lo"`
	Hi      int  `json:"hi"`
	Reduces bool `json:"reduces"`
}

type update struct {
	Cell   int      `json:"cell"`   // rank × chunks + chunk
	Inputs [][2]int `json:"inputs"` // half-open ranges of ranks
	Final  bool     `json:"final"`
}

// examplePlan replays an algorithm with root 0 and two ranks per host.
func examplePlan(collective, algorithm string, ranks int) (*plan, error) {
	shape := schedule.Shape{Ranks: ranks, Hosts: schedule.TwoRanksPerHost(min(ranks, maxRanks))}
	return newPlan(collective, algorithm, shape)
}

// newPlan replays an algorithm.
func newPlan(collective, algorithm string, shape schedule.Shape) (*plan, error) {
	c, err := schedule.ParseCollective(collective)
	if err != nil {
		return nil, err
	}
	if shape.Ranks < 1 || shape.Ranks > maxRanks {
		return nil, fmt.Errorf("cannot show %d ranks, want 1 to %d", shape.Ranks, maxRanks)
	}

	s, err := schedule.Lookup(c, algorithm, shape)
	if err != nil {
		return nil, err
	}
	if s.Chunks > maxChunks {
		return nil, fmt.Errorf("cannot show %d chunks, want at most %d; use fewer ranks", s.Chunks, maxChunks)
	}

	rounds, err := verify.Replay(s.Plan())
	if err != nil {
		return nil, err
	}
	p := &plan{Ranks: shape.Ranks, Chunks: s.Chunks, Reduces: c.Reduces(), Hosts: shape.Hosts}
	for _, r := range rounds {
		p.Rounds = append(p.Rounds, newRound(r, s.Chunks))
	}
	return p, nil
}

func newRound(r verify.Round, chunks int) round {
	out := round{Transfers: []transfer{}, Updates: []update{}} // the page expects arrays, not null

	slices.SortStableFunc(r.Transfers, func(a, b verify.Transfer) int { return a.From - b.From })
	for _, t := range r.Transfers {
		out.Transfers = append(out.Transfers, transfer(t))
	}
	for _, u := range r.Updates {
		out.Updates = append(out.Updates, update{Cell: u.Rank*chunks + u.Chunk, Inputs: ranges(u.Inputs), Final: u.Final})
	}
	return out
}

// ranges returns the runs of consecutive numbers in sorted, as half-open ranges.
func ranges(sorted []int) (list [][2]int) {
	for i, x := range sorted {
		if i == 0 || x != sorted[i-1]+1 {
			list = append(list, [2]int{x, x})
		}
		list[len(list)-1][1]++
	}
	return list
}
