package verify_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
)

// TestReplay checks that the updates of every algorithm end in the result of its collective.
func TestReplay(t *testing.T) {
	shape := schedule.Shape{Ranks: 4, Root: 1, Hosts: [][]int{{0, 1}, {2, 3}}}
	allRanks := []int{0, 1, 2, 3}
	wantRounds := map[string]int{
		"allreduce ring":               6, // 2(n-1)
		"allreduce recursive-doubling": 2, // log2(n)
		"allgather ring":               3, // n-1
	}

	for c, name := range plantest.Algorithms() {
		label := c.String() + " " + name
		s, err := schedule.Lookup(c, name, shape)
		require.NoError(t, err, label)
		p := s.Plan()

		rounds, err := verify.Replay(p)
		require.NoError(t, err, label)
		if want, ok := wantRounds[label]; ok {
			require.Len(t, rounds[1:], want, label) // round 0 only sets the inputs
		}

		last := lastUpdates(rounds)
		for rank := range p.Ranks {
			for chunk := range p.Chunks {
				u := last[cell{rank, chunk}]
				require.Equal(t, p.InResult(rank, chunk), u.Final, label)
				if u.Final && c.Reduces() {
					require.Equal(t, allRanks[:c.NumInputs(rank, p.Ranks)], u.Inputs, label)
				}
			}
		}
	}
}

// TestReplayKeepsOwnInput checks that an accumulator does not hide the input that waits to be folded into it.
func TestReplayKeepsOwnInput(t *testing.T) {
	for _, name := range []string{"direct", "direct-flat", "flat", "pairwise"} {
		s, err := schedule.Lookup(schedule.AllReduce, name, schedule.Shape{Ranks: 4})
		require.NoError(t, err)
		rounds, err := verify.Replay(s.Plan())
		require.NoError(t, err)

		for i, round := range rounds {
			for _, u := range round.Updates {
				require.Contains(t, u.Inputs, u.Rank, "%s, round %d, chunk %d", name, i, u.Chunk)
			}
		}
	}
}

type cell struct{ rank, chunk int }

// lastUpdates returns the final contents of every chunk that is ever updated.
func lastUpdates(rounds []verify.Round) map[cell]verify.Update {
	last := map[cell]verify.Update{}
	for _, round := range rounds {
		for _, u := range round.Updates {
			last[cell{u.Rank, u.Chunk}] = u
		}
	}
	return last
}
