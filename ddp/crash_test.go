package ddp_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/internal/test/recoverytest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestExampleRecovers(t *testing.T) {
	recoverytest.Run(t, 2, func(ctx context.Context, job *ddp.Job, dir string, weights []float64) error {
		return train(ctx, job, dir, weights, 8)
	})
}

// A rank of the example crashes at each of its operations in turn, from Resume to Close. The checkpoint must
// always hold the weights of one process.
func TestExampleSurvivesEveryCrash(t *testing.T) {
	testenv.Long(t)
	// launch returns the weights with which rank 0 ends.
	launch := func(t *testing.T, dir string, ranks, epochs int, options ...allreducetest.Option) (result []float64) {
		options = append(options, allreducetest.InProcess(), allreducetest.Timeout(testenv.HangTimeout))
		allreducetest.NewCluster(t, options...).Run(ranks, func(ctx context.Context, group allreduce.Config) error {
			job, err := ddp.Join(ctx, ddp.Config{Group: group, NoSignals: true})
			if err != nil {
				return err
			}
			defer job.Close()

			weights := make([]float64, 2)
			if group.Rank == 0 {
				result = weights
			}
			return train(ctx, job, dir, weights, epochs)
		})
		return result
	}
	want := launch(t, testenv.TempDir(t), 1, 1)

	// Join has 1 operation, Resume 8, the copy of the state 6, each of the 4 steps 5, Checkpoint 3 and Close 1.
	const operations = 1 + 8 + 6 + 4*5 + 3 + 1
	for operation := 2; operation <= operations; operation++ {
		for _, victim := range []int{0, 2} {
			t.Run(fmt.Sprintf("rank %d at %d", victim, operation), func(t *testing.T) {
				dir := testenv.TempDir(t)
				launch(t, dir, 3, 1, allreducetest.FailRank(victim, operation))
				assert.InDeltaSlice(t, want, launch(t, dir, 1, 0), 1e-12)
			})
		}
	}
}
