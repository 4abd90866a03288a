package policy_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/sim"
)

// TestSpeConMovesOnlyConvergedJobs mixes jobs whose loss flattens at once with jobs whose loss falls by more
// than alpha in every interval.
func TestSpeConMovesOnlyConvergedJobs(t *testing.T) {
	const flat, steady = sim.LossCurve(30), sim.LossCurve(0.01)
	r := testenv.Rand(t)

	for options, wantMoves := range map[string]bool{
		"speculate=no,rebalance=no": false,
		"speculate=no":              true,
		"rebalance=no":              true,
		"":                          true,
	} {
		moves := 0
		for range 20 {
			var jobs []*sim.Job
			for id := range 12 {
				jobs = append(jobs, &sim.Job{
					ID:       id,
					GPUs:     1,
					Duration: sim.Time(60+r.IntN(600)) * time.Second,
					Loss:     []sim.LossCurve{flat, steady}[r.IntN(2)],
				})
			}

			c := uniformCluster(t, 3, len(jobs))
			started := map[int]bool{}
			_, err := sim.Run(t.Context(), sim.Config{
				Cluster:    c,
				Scheduler:  newScheduler(t, "specon,"+options, c),
				Submitters: submit(jobs...),
				Observe: func(e sim.Event) {
					if e.Type != "start" {
						return
					}
					if started[e.Job.ID] {
						moves++
						assert.Equal(t, flat, e.Job.Loss, "%s: job %d moved at %v", options, e.Job.ID, e.At)
					}
					started[e.Job.ID] = true
				},
			})
			require.NoError(t, err)
		}
		assert.Equal(t, wantMoves, moves > 0, options)
	}
}
