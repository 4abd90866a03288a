package placement_test

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/placement"
)

// These tests use made-up records, so that they can check times. Those of package allreduce measure real groups.

// steady returns a tally of 100 steps of 1 s, of which the last 80 are steady. In each, the process computes for 0.5 s,
// and all its calls have stepBytes.
func steady(name string, callsPerStep, bytes int64, running time.Duration, stepBytes int64) observe.Tally {
	return observe.Tally{
		Name:  name,
		Calls: 100 * callsPerStep,
		Bytes: 100 * callsPerStep * bytes,
		Steady: observe.Interval{
			Start:     observe.Time(20 * time.Second),
			End:       observe.Time(100 * time.Second),
			Calls:     80 * callsPerStep,
			Bytes:     80 * callsPerStep * bytes,
			Running:   time.Duration(80*callsPerStep) * running,
			Computing: 40 * time.Second,
			AllBytes:  80 * stepBytes,
		},
	}
}

// pairWith returns the records of two ranks with the given tallies.
func pairWith(tallies ...[]observe.Tally) (records []*observe.Record) {
	for rank := range 2 {
		records = append(records, &observe.Record{
			Group:   observe.Group{ID: "id", Name: "world", Rank: rank, LaunchRank: rank, Size: 2},
			Account: &observe.Account{Traffic: []observe.Traffic{{Group: "world", Rank: rank, Size: 2, Tallies: tallies[rank]}}},
		})
	}
	return records
}

func TestMeasureSubtractsCommunicationButNotWaiting(t *testing.T) {
	early := []observe.Tally{steady("allreduce", 4, 1e6, 100*time.Millisecond, 4e6), steady("barrier", 1, 0, 0, 4e6)}
	late := []observe.Tally{steady("allreduce", 4, 1e6, 50*time.Millisecond, 4e6), steady("barrier", 1, 0, 0, 4e6)}

	job, err := placement.Measure(pairWith(early, late))
	require.NoError(t, err)
	assert.InDelta(t, 0.8, job.StepS, 1e-9)
	assert.Equal(t, []placement.Operation{{Name: "allreduce", Calls: 4, Bytes: 1e6}, {Name: "barrier", Calls: 1}}, job.Groups[0].Operations)
}

// A long pause, as for an evaluation, may lie in the steady interval of only some operations.
func TestMeasureWithAnEarlyPause(t *testing.T) {
	gradient := steady("allreduce", 1, 1e6, 0, 1e6+24)
	metrics := steady("allgather", 3, 8, 0, 1e6+24)
	metrics.Steady.Start -= observe.Time(time.Hour)
	tallies := []observe.Tally{gradient, metrics}

	job, err := placement.Measure(pairWith(tallies, tallies))
	require.NoError(t, err)
	assert.InDelta(t, 1e6+24, job.BytesPerStep(), 1e-9)
	assert.InDelta(t, 1, job.StepS, 1e-9)
}

// A rank that stalls at the end of its steady interval has a longer period than its peer, and may be a step behind.
func TestMeasureWithAStallOnOneRank(t *testing.T) {
	for stalled := range 2 {
		gradient := steady("allreduce", 1, 1e6, 0, 1e6)
		tallies := [][]observe.Tally{{gradient}, {gradient}}
		tallies[stalled][0].Steady.End += observe.Time(time.Minute)
		ahead := &tallies[1-stalled][0]
		ahead.Calls++
		ahead.Bytes += 1e6

		job, err := placement.Measure(pairWith(tallies...))
		require.NoError(t, err)
		assert.Equal(t, []placement.Operation{{Name: "allreduce", Calls: 1, Bytes: 1e6}}, job.Groups[0].Operations)
	}
}

// Independent groups can make the same number of calls at different paces.
func TestMeasureGroupsWithDifferentPaces(t *testing.T) {
	slow := steady("allreduce", 1, 1e6, 0, 1e6)
	fast := slow
	fast.Steady.Start /= 10
	fast.Steady.End /= 10
	fast.Steady.Computing /= 10

	var records []*observe.Record
	for i, tally := range []observe.Tally{fast, slow} {
		first := 2 * i
		pair := observe.Traffic{Group: "pair", Size: 2, LaunchRanks: []int{first, first + 1}, Tallies: []observe.Tally{tally}}
		records = append(records, &observe.Record{
			Group:   observe.Group{LaunchRank: first},
			Account: &observe.Account{Traffic: []observe.Traffic{pair}},
		})
	}

	job, err := placement.Measure(records)
	require.NoError(t, err)
	assert.EqualValues(t, 10, job.Groups[0].Operations[0].Calls)
	assert.EqualValues(t, 1, job.Groups[1].Operations[0].Calls)
}

func TestMeasureCountsIdleRanks(t *testing.T) {
	tallies := []observe.Tally{steady("allreduce", 1, 1e6, 0, 1e6)}
	world := observe.Traffic{Group: "world", Size: 4}
	pair := observe.Traffic{Group: "pair", Size: 2, Tallies: tallies}
	record := &observe.Record{Account: &observe.Account{Traffic: []observe.Traffic{world, pair}}}

	job, err := placement.Measure([]*observe.Record{record})
	require.NoError(t, err)
	assert.Equal(t, 4, job.Ranks)
	assert.Equal(t, []int{0, 1}, job.Groups[0].Ranks)

	shrunk := observe.Traffic{Group: "world", Size: 3, LaunchRanks: []int{0, 1, 3}, Tallies: tallies}
	record.Account.Traffic = []observe.Traffic{world, shrunk}
	job, err = placement.Measure([]*observe.Record{record})
	require.NoError(t, err)
	assert.Equal(t, 3, job.Ranks, "a failed rank is not idle")
}

func FuzzMeasure(f *testing.F) {
	tallies := []observe.Tally{steady("allreduce", 4, 1e6, time.Millisecond, 5e6), steady("send", 1, 1e6, 0, 5e6)}
	records := pairWith(tallies, tallies)
	for _, r := range records {
		r.Account.Traffic[0].Dimension = &observe.Dimension{Count: 1}
	}
	var seed bytes.Buffer
	require.NoError(f, observe.Write(&seed, records...))
	_, err := observe.Read(bytes.NewReader(seed.Bytes()))
	require.NoError(f, err)
	f.Add(seed.Bytes())

	topology := slowUplinks(f)
	f.Fuzz(func(t *testing.T, data []byte) {
		records, err := observe.Read(bytes.NewReader(data))
		if err != nil {
			return
		}
		job, err := placement.Measure(records)
		if err != nil || job.Ranks > 8 {
			return
		}
		_, err = placement.Advise(topology, nil, job)
		require.NoError(t, err)
	})
}

func TestLongestPause(t *testing.T) {
	// The steady interval extends from 20 to 100 s. Operations end every 0.5 s, except during the pause.
	for _, test := range []struct{ from, to, want time.Duration }{
		{},
		{from: 40 * time.Second, to: 80 * time.Second, want: 40 * time.Second},
		{from: time.Second, to: 19 * time.Second},
	} {
		tallies := []observe.Tally{steady("allreduce", 1, 1e6, 0, 1e6)}
		records := pairWith(tallies, tallies)
		for end := time.Second; end <= 100*time.Second; end += time.Second / 2 {
			if end <= test.from || end >= test.to {
				records[1].Operations = append(records[1].Operations, observe.Operation{End: observe.Time(end)})
			}
		}

		pause, share := placement.LongestPause(records)
		assert.Equal(t, test.want, pause)
		assert.InDelta(t, test.want.Seconds()/80, share, 1e-9)
	}
}
