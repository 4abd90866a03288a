package ddp_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// A rank of the example crashes at each of its operations in turn, from the first Next to Close. The
// checkpoint must always hold the weights of one process.
func TestExampleSurvivesEveryCrash(t *testing.T) {
	testenv.Long(t)
	// run returns the saved weights.
	run := func(t *testing.T, ranks int, options ...allreducetest.Option) (weights []float64) {
		var saved atomic.Pointer[[]float64]
		options = append(options, allreducetest.InProcess(), allreducetest.Timeout(testenv.HangTimeout))
		allreducetest.NewCluster(t, options...).Run(ranks, func(ctx context.Context, group allreduce.Config) error {
			job, err := ddp.Join(ctx, ddp.Config{Group: group, NoSignals: true})
			if err != nil {
				return err
			}
			defer job.Close()

			err = train(ctx, job, 1, func(weights []float64) error {
				saved.Store(&weights)
				return nil
			})
			if err == nil {
				assert.NotNil(t, saved.Load(), "Save returned before the checkpoint was written")
			}
			return err
		})

		if p := saved.Load(); p != nil {
			weights = *p
		}
		return weights
	}
	want := run(t, 1)

	// Join has 1 operation, the copy of the state 6, each of the 4 steps 5, Save 3 and Close 1.
	const operations = 1 + 6 + 4*5 + 3 + 1
	for operation := 2; operation <= operations; operation++ {
		for _, victim := range []int{0, 2} {
			t.Run(fmt.Sprintf("rank %d at %d", victim, operation), func(t *testing.T) {
				assert.InDeltaSlice(t, want, run(t, 3, allreducetest.FailRank(victim, operation)), 1e-12)
			})
		}
	}
}
