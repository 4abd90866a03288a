package sim_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// A replay is an Executor that returns a list of reports.
type replay []*sim.Report

func (*replay) Observe(sim.Event) {}

func (r *replay) Wait(_ context.Context, until sim.Time) (*sim.Report, error) {
	if len(*r) == 0 || (*r)[0].At > until {
		return nil, nil
	}
	report := (*r)[0]
	*r = (*r)[1:]
	return report, nil
}

// spreader places jobs on GPUs 0 and 2, and notes what it sees of the running one.
type spreader struct {
	hint     *placement.Job
	slowdown float64
}

func (s *spreader) Schedule(v *sim.View) (decisions []sim.Decision, next sim.Time) {
	for _, j := range v.Running() {
		s.hint = j.Hint(j.GPUs)
		s.slowdown = j.Slowdown()
	}
	for _, j := range v.Waiting() {
		decisions = append(decisions, sim.Decision{Job: j, Alloc: []sim.GPU{0, 2}})
	}
	return decisions, sim.Never
}

func TestMeasuredTrafficReachesTheScheduler(t *testing.T) {
	cluster, err := sim.Uniform(2, 2, sim.FlatNetwork(10))
	require.NoError(t, err)
	job := &sim.Job{ID: 1, GPUs: 2, Duration: time.Hour}
	exchange := []placement.Operation{{Name: "alltoall", Bytes: 1e9}}
	traffic := &placement.Job{Ranks: 2, StepS: 0.1, Groups: []placement.Group{{Operations: exchange}}}

	var scheduler spreader
	_, err = sim.Run(t.Context(), sim.Config{
		Cluster:    cluster,
		Costs:      sim.NewRing(cluster),
		Scheduler:  &scheduler,
		Submitters: []sim.Submitter{workload.FromJobs(job).Submitter()},
		Executor: &replay{
			{At: time.Second, Job: 1, Kind: sim.Measured, Traffic: traffic},
			{At: time.Minute, Job: 1, Kind: sim.Completed},
		},
	})
	require.NoError(t, err)

	assert.Equal(t, traffic, scheduler.hint)
	assert.Greater(t, scheduler.slowdown, 2.0, "the job would fit on one node")
	assert.Zero(t, job.Bytes, "the submitter's job is unchanged")
}
