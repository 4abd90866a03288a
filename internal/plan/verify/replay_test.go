package verify_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
)

func TestReplay(t *testing.T) {
	const ranks, root = 4, 1
	wantRounds := map[string]int{"allreduce ring": 6, "allreduce recursive-doubling": 2, "allgather ring": 3}
	for _, c := range schedule.Collectives() {
		for _, name := range schedule.Names(c) {
			label := c.String() + " " + name
			s, err := schedule.Lookup(c, name, schedule.Shape{Ranks: ranks, Root: root, Hosts: [][]int{{0, 1}, {2, 3}}})
			require.NoError(t, err, label)
			rounds, err := verify.Replay(s.Plan())
			require.NoError(t, err, label)
			if want, ok := wantRounds[label]; ok {
				require.Len(t, rounds[1:], want, label)
			}
			cells := make([]verify.Update, ranks*s.Chunks)
			for _, r := range rounds {
				for _, u := range r.Updates {
					cells[u.Rank*s.Chunks+u.Chunk] = u
				}
			}
			plan := s.Plan()
			for i, u := range cells {
				require.Equal(t, plan.InResult(i/s.Chunks, i%s.Chunks), u.Final, label)
				if u.Final && c.Reduces() {
					require.Equal(t, []int{0, 1, 2, 3}[:c.NumInputs(u.Rank, ranks)], u.Inputs, label)
				}
			}
		}
	}
}
