package ddp

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/leasedir"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestSchedulerStopsJob revokes the lease after the first rank 0 has left, so its successor must notice.
func TestSchedulerStopsJob(t *testing.T) {
	dir := leasedir.Dir(testenv.TempDir(t))
	require.NoError(t, dir.Create())
	t.Setenv(leasedir.Variable, string(dir))

	var stoppedAt [2]int
	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		m := newModel(t, j)
		require.NoError(t, m.step(ctx, 1))
		if j.Rank() == 0 {
			j.Leave()
			assert.ErrorIs(t, m.step(ctx, 1), ErrLeft)
			return
		}

		require.NoError(t, m.step(ctx, 1))
		if j.Rank() == 0 {
			require.NoError(t, os.Remove(dir.GrantFile()))
		}
		require.ErrorIs(t, m.train(ctx, math.MaxInt), ErrStopped)
		stoppedAt[j.Rank()] = j.Step()

		assert.Error(t, j.Save(ctx, Tensors{}, func() error { return errors.New("disk full") }))
		assert.NoError(t, j.Save(ctx, Tensors{}, func() error { return nil }))
	})

	reports, _, err := dir.Read(0)
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(reports), 2)
	for i, kind := range []string{leasedir.Stopped, leasedir.Saved} {
		r := reports[len(reports)-2+i]
		assert.Equal(t, kind, r.Kind)
		assert.Equal(t, [2]int{r.Step, r.Step}, stoppedAt)
	}
}

func TestReportsHoldTheFirstLossAndThenMeans(t *testing.T) {
	j := &Job{scheduler: &schedulerClient{}}
	for _, loss := range []float64{8, 4, 2} {
		j.EndStep()
		j.ReportLoss(loss, 10)
	}

	assert.Equal(t, []leasedir.Report{
		{Kind: leasedir.Running, Step: 1, Steps: 10, Loss: 8},
		{Kind: leasedir.Running, Step: 3, Steps: 10, Loss: 3},
	}, j.scheduler.takeReports(leasedir.Running))
	assert.True(t, math.IsNaN(j.scheduler.takeReports(leasedir.Running)[0].Loss))
}

func TestJoinNeedsTheSchedulersDirectory(t *testing.T) {
	t.Setenv(leasedir.Variable, testenv.TempDir(t))
	_, err := Join(t.Context(), Config{})
	assert.ErrorContains(t, err, "give all ranks access to the scheduler's directory")
}

func TestOnlyOneGroupSpeaksToTheScheduler(t *testing.T) {
	t.Setenv("RINGO_RANK", "0")
	t.Setenv("RINGO_WORLD_SIZE", "2")
	dir := leasedir.Dir(testenv.TempDir(t))
	require.NoError(t, dir.Create())
	t.Setenv(leasedir.Variable, string(dir))

	for _, step := range []struct {
		group allreduce.Config
		want  bool
	}{
		{allreduce.Config{WorldSize: 1}, false},
		{allreduce.Config{Name: "own ranks", WorldSize: 2}, false},
		{allreduce.Config{Name: "first"}, true},
		{allreduce.Config{Name: "second"}, false},
		{allreduce.Config{}, true},
	} {
		client, err := newSchedulerClient(&step.group, nil)
		require.NoError(t, err)
		assert.Equal(t, step.want, client != nil, step.group.Name)
	}
}

func TestExitStatus(t *testing.T) {
	assert.Equal(t, 0, exitStatus(nil))
	for err, want := range map[error]int{ErrLeft: 0, ErrFinished: 0, ErrStopped: 75, ErrDiverged: 1} {
		assert.Equal(t, want, exitStatus(fmt.Errorf("step 1: %w", err)), err)
	}
}

func TestStopReason(t *testing.T) {
	reason := fmt.Errorf("ddp: step 5: %w", ErrStopped)
	assert.Equal(t, reason, stopReason(fmt.Errorf("loop: %w", fmt.Errorf("failed reading: %w", reason))))
	assert.Equal(t, ErrStopped, stopReason(ErrStopped))
}
