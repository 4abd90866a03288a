package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/observe/view"
	"github.com/ringo-ccl/ringo/sim"
)

func TestScheduleOutages(t *testing.T) {
	r := newScheduleRecorder()
	for _, e := range []sim.Event{
		{At: 1 * time.Second, Type: "down", GPUs: []sim.GPU{1}},
		{At: 2 * time.Second, Type: "down", GPUs: []sim.GPU{0, 1, 2}},  // GPU 1 is down already
		{At: 3 * time.Second, Type: "up", GPUs: []sim.GPU{0, 1, 2, 3}}, // GPU 3 is up already
		{At: 4 * time.Second, Type: "down", GPUs: []sim.GPU{0}},
	} {
		r.observe(e)
	}

	assert.Equal(t, []view.Outage{
		{Start: 1, End: 3, GPUs: []int{1}},
		{Start: 2, End: 3, GPUs: []int{0, 2}},
		{Start: 4, End: 9, GPUs: []int{0}},
	}, r.finish(&sim.Result{End: 9 * time.Second}).Outages)
}

// TestScheduleOfSubprocess records events like those of --policy kube, whose jobs have no state.
func TestScheduleOfSubprocess(t *testing.T) {
	job := &sim.JobState{Job: &sim.Job{Name: "a", GPUs: 1, Submit: time.Second}}
	r := newScheduleRecorder()
	for _, e := range []sim.Event{
		{At: 1 * time.Second, Type: "submit", Job: job},
		{At: 3 * time.Second, Type: "start", Job: job, GPUs: []sim.GPU{0}},
		{At: 4 * time.Second, Type: "fail", Job: job},
		{At: 7 * time.Second, Type: "start", Job: job, GPUs: []sim.GPU{1}},
		{At: 8 * time.Second, Type: "end", Job: job},
	} {
		r.observe(e)
	}

	want := &view.Job{
		Name: "a", GPUs: 1, Submit: 1, End: 8, Wait: 2, TotalWait: 5,
		Allocations: []view.Allocation{{Start: 3, End: 4, GPUs: []int{0}}, {Start: 7, End: 8, GPUs: []int{1}}},
	}
	assert.Equal(t, []*view.Job{want}, r.finish(&sim.Result{End: 9 * time.Second}).Jobs)
}
