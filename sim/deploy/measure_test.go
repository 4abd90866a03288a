package deploy

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
)

func TestMeasurementDescribesOtherJobsOfTheProgram(t *testing.T) {
	p := newPrograms()
	submit := func(j sim.Job) *sim.Job {
		submitter := func(*sim.View) ([]*sim.Job, sim.Time) { return []*sim.Job{&j}, sim.Never }
		jobs, _ := p.wrap([]sim.Submitter{submitter})[0](nil)
		return jobs[0]
	}

	running := submit(sim.Job{ID: 1, Command: "train", GPUs: 2})
	submit(sim.Job{ID: 2, Command: "train", GPUs: 2})
	submit(sim.Job{ID: 3, Command: "train", GPUs: 4})
	submit(sim.Job{ID: 4, Command: "train", GPUs: 2, Bytes: 7})

	traffic := &placement.Job{Ranks: 2, Groups: []placement.Group{{Operations: []placement.Operation{{Name: "alltoall", Bytes: 100}}}}}
	assert.Equal(t, []int{1, 2}, p.record(running, traffic))
	assert.Equal(t, []int{1}, p.record(running, traffic))

	assert.Equal(t, traffic.Groups, submit(sim.Job{ID: 5, Command: "train", GPUs: 2}).Hint(2).Groups)
	assert.Zero(t, submit(sim.Job{ID: 6, Command: "evaluate", GPUs: 2}).Bytes)
}
