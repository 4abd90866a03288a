package view

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
)

// newRecord returns an empty record of a shared-memory group whose members have the given launch ranks.
func newRecord(group string, members []int, rank int, taken observe.Time) *observe.Record {
	return &observe.Record{
		Group: observe.Group{
			ID:          group,
			Name:        group,
			Rank:        rank,
			Size:        len(members),
			LaunchRank:  members[rank],
			LaunchRanks: members,
			Host:        "a",
			Transport:   "shm",
		},
		Time: taken,
	}
}

func timelineOf(records ...*observe.Record) *jobTimeline {
	return newJobTimeline(newSource("test", newTraces(records)))
}

// describePeriods lists the periods of a row, as in "0-10 computing".
func describePeriods(row *jobRow) (list []string) {
	names := [activities]string{"unknown", "computing", "transferring", "either", "waiting", "stuck"}
	for _, p := range row.Periods {
		list = append(list, fmt.Sprintf("%d-%d %s", p.Start, p.End, names[p.Activity]))
	}
	return list
}

func TestJobTimelineMergesGroups(t *testing.T) {
	world, pair := []int{0, 1, 2}, []int{2, 0}
	world0, world1, world2 := newRecord("world", world, 0, 1100), newRecord("world", world, 1, 1090), newRecord("world", world, 2, 1100)
	pair0, pair1 := newRecord("pair", pair, 0, 1100), newRecord("pair", pair, 1, 1100)

	// Launch rank 0 waits for launch rank 2, which is rank 0 of the pair. A send overlaps the collective.
	pair1.Operations = []observe.Operation{{Name: "allreduce", Seq: 1, Start: 1000, End: 1050, Stall: observe.Stall{Start: 1005, End: 1040}}}
	pair0.Operations = []observe.Operation{{Name: "allreduce", Seq: 1, Start: 1040, End: 1050}}
	world0.Operations = []observe.Operation{
		{Name: observe.Send, Seq: 1, Peer: 1, Start: 1030, End: 1060},
		{Name: observe.Send, Seq: 2, Peer: 1}, // not timed
	}
	world1.Operations = []observe.Operation{
		{Name: observe.Recv, Seq: 1, Start: 1055, End: 1065},
		{Name: observe.Recv, Seq: 2, Start: 1070, End: 1075},
	}
	world2.Running = []observe.Operation{{Name: observe.Recv, Seq: 1, Start: 1060, Background: true}}
	world2.Control = []observe.Operation{{Name: observe.Agree, Control: true, Start: 1080, End: 1090}}

	job := timelineOf(world0, world1, world2, pair0, pair1)
	require.Len(t, job.Rows, 3)
	assert.Equal(t, []string{"0-5 transferring", "5-40 waiting", "40-60 transferring", "60-100 computing"}, describePeriods(job.Rows[0]))
	assert.Equal(t, []string{
		"0-30 unknown", "30-55 computing", "55-65 transferring", "65-70 computing", "70-75 transferring", "75-90 computing", "90-100 unknown",
	}, describePeriods(job.Rows[1]))
	assert.Equal(t, []string{"0-40 computing", "40-50 transferring", "50-80 computing", "80-90 waiting", "90-100 computing"},
		describePeriods(job.Rows[2]))
	assert.ElementsMatch(t, []arrow{
		{From: 2, To: 0, Start: 40, End: 40, Waited: 35},
		{From: 0, To: 1, Start: 30, End: 65, Message: true},
		{From: 0, To: 1, Start: 75, End: 75, Message: true},
	}, job.Arrows)
}

func TestJobTimelineMarksMissingData(t *testing.T) {
	world := []int{0, 1, 2, 3}
	complete := newRecord("world", world, 0, 200)
	complete.Operations = []observe.Operation{{Name: "barrier", Seq: 1, Start: 100, End: 110}}
	lostCollectives := newRecord("world", world, 1, 200)
	lostCollectives.Dropped = 1
	lostCollectives.Operations = []observe.Operation{{Name: "barrier", Seq: 2, Start: 150, End: 160}}
	lostMessages := newRecord("world", world, 2, 200)
	lostMessages.Operations = []observe.Operation{{Name: observe.Send, Seq: 300, Start: 170, End: 180}}

	job := timelineOf(complete, lostCollectives, lostMessages)
	require.Len(t, job.Rows, 4)
	assert.Equal(t, []string{"0-10 transferring", "10-100 computing"}, describePeriods(job.Rows[0]))
	assert.Equal(t, []string{"0-50 unknown", "50-60 transferring", "60-100 computing"}, describePeriods(job.Rows[1]))
	assert.Equal(t, []string{"0-70 unknown", "70-80 transferring", "80-100 computing"}, describePeriods(job.Rows[2]))
	assert.Equal(t, []string{"0-100 unknown"}, describePeriods(job.Rows[3]))
}

func TestJobTimelineShowsAllStalls(t *testing.T) {
	const ms = observe.Time(time.Millisecond)
	r := newRecord("world", []int{0, 1, 2}, 0, 11*ms)
	longest := observe.Stall{Peer: 1, Start: 2 * ms, End: 6 * ms}
	r.Operations = []observe.Operation{{Name: "allreduce", Seq: 1, Start: ms, End: 11 * ms, Stall: longest}}
	timeIn := func() (total [activities]observe.Time) {
		for _, p := range timelineOf(r).Rows[0].Periods {
			total[p.Activity] += p.End - p.Start
		}
		return total
	}

	// A dump has only the longest stall.
	assert.Equal(t, [activities]observe.Time{waiting: 4 * ms, transferringOrWaiting: 6 * ms}, timeIn())

	r.Spans = observe.Spans{
		{Seq: 1, Stage: observe.Waiting, Peer: 1, Start: 2 * ms, End: 6 * ms},
		{Seq: 1, Stage: observe.Waiting, Peer: 2, Start: 7 * ms, End: 10 * ms},
		{Seq: 1, Stage: observe.Waiting, Peer: 1, Start: 10*ms + 1, End: 10*ms + 2}, // too short to be a stall
	}
	assert.Equal(t, [activities]observe.Time{waiting: 7 * ms, transferring: 3 * ms}, timeIn())

	r.SpansDropped = true
	assert.Equal(t, [activities]observe.Time{waiting: 4 * ms, transferringOrWaiting: 6 * ms}, timeIn())
}

func TestListenerIsNotWaiting(t *testing.T) {
	const now = observe.Time(time.Minute)
	members := []int{0, 1}
	control, data := newRecord("control", members, 0, now), newRecord("data", members, 0, now)
	control.Running = []observe.Operation{{Name: observe.Recv, Seq: 1, Peer: 1, Start: 100}}
	control.Wait = &observe.Wait{Peer: 1}
	data.Operations = []observe.Operation{{Name: "barrier", Seq: 1, Start: 200, End: 300}}

	want := []string{"0-100 computing", "100-200 transferring", fmt.Sprintf("200-%d computing", now-100)}
	assert.Equal(t, want, describePeriods(timelineOf(control, data).Rows[0]))
}

func TestHeartbeatHidesNoWait(t *testing.T) {
	members := []int{0, 1}
	data, control := newRecord("data", members, 0, 400), newRecord("control", members, 0, 400)
	data.Running = []observe.Operation{{Name: observe.Recv, Seq: 1, Peer: 1, Start: 100}}
	data.Wait = &observe.Wait{Peer: 1}
	control.Operations = []observe.Operation{{Name: observe.Send, Seq: 1, Peer: 1, Start: 200, End: 210}}

	assert.Contains(t, describePeriods(timelineOf(data, control).Rows[0])[0], "waiting")
}

func TestRunningOperationsAreNotTransferring(t *testing.T) {
	members := []int{0, 1}
	server, trainer := newRecord("world", members, 0, 200), newRecord("world", members, 1, 200)
	server.Running = []observe.Operation{{Name: observe.Recv, Peer: observe.AnyPeer, Start: 100}}
	trainer.Running = []observe.Operation{{Name: "allreduce", Seq: 1, Start: 100, Awaited: 160}}
	trainer.Wait = &observe.Wait{Peer: 0}

	rows := timelineOf(server, trainer).Rows
	assert.Equal(t, []string{"0-100 waiting"}, describePeriods(rows[0]))
	assert.Equal(t, []string{"0-60 computing", "60-100 waiting"}, describePeriods(rows[1]))
}

func TestJobTimelineKeepsLatestOperations(t *testing.T) {
	testenv.Long(t)
	r := newRecord("world", []int{0}, 0, 0)
	for i := range observe.Time(maxJobOperations + 10) {
		r.Operations = append(r.Operations, observe.Operation{Name: "barrier", Seq: uint64(i + 1), Start: 2*i + 1, End: 2*i + 2})
	}

	operations := timelineOf(r).Rows[0].Operations
	require.Len(t, operations, maxJobOperations)
	assert.EqualValues(t, 11, operations[0].Seq)
}

// hungGrid returns a job in which launch rank 2 hangs. Rank 1 waits for it in group "b", and rank 0 waits for
// rank 1 in group "a".
func hungGrid() []*observe.Record {
	const now = observe.Time(time.Minute)
	a, b := []int{0, 1}, []int{1, 2}
	records := []*observe.Record{newRecord("a", a, 0, now), newRecord("a", a, 1, now), newRecord("b", b, 0, now), newRecord("b", b, 1, now)}
	for _, r := range records {
		r.Collectives = 1
		r.Operations = []observe.Operation{{Name: "allreduce", Seq: 1, Bytes: 1 << 20, Start: 100, End: 200}}
		if r.Group.Rank == 0 {
			r.Collectives = 2
			r.Running = []observe.Operation{{Name: "allreduce", Seq: 2, Bytes: 8, Start: 300}}
			r.Wait = &observe.Wait{Peer: 1}
		}
	}
	return records
}

func TestHungJobOpensOnItsCause(t *testing.T) {
	s := newSource("test", newTraces(hungGrid()))
	first := s.Traces[s.First]
	assert.Equal(t, "b", first.Group.Name)
	assert.EqualValues(t, 2, first.Collectives[first.Typical].Seq)
	assert.Equal(t, notCalled, absenceOf(first.record(1), 2))

	rows := newJobTimeline(s).Rows
	for rank, want := range []activity{stuck, stuck, computing} {
		periods := rows[rank].Periods
		assert.Equal(t, want, periods[len(periods)-1].Activity, "rank %d", rank)
	}

	e, err := first.extract(2)
	require.NoError(t, err)
	assert.Empty(t, analyze(e).Gains, "the wait is nobody's work")
}

func TestBackgroundCollectiveIsNotStuck(t *testing.T) {
	records := hungGrid()[:2]
	records[0].Running[0].Background = true
	records[0].Wait = nil

	s := newSource("test", newTraces(records))
	c := s.Traces[0].Collectives[1]
	assert.True(t, c.Incomplete)
	assert.False(t, c.Stuck)
	periods := newJobTimeline(s).Rows[0].Periods
	assert.Equal(t, computing, periods[len(periods)-1].Activity)
}

func TestStuckAgreementSelectsNoCollective(t *testing.T) {
	records := hungGrid()[:2]
	assert.False(t, newSource("test", newTraces(records)).Unselected)

	records[0].Running = nil
	records[0].Control = []observe.Operation{{Name: observe.Agree, Control: true, Start: 300}}
	assert.True(t, newSource("test", newTraces(records)).Unselected)
}

func TestSlowJobOpensOnWaitForStraggler(t *testing.T) {
	r := newRecord("pair", []int{0, 5}, 0, 1000)
	r.Operations = []observe.Operation{
		{Name: "barrier", Seq: 1, Start: 100, End: 500, Stall: observe.Stall{Peer: 1, Start: 100, End: 490}},
		{Name: "allreduce", Seq: 2, Bytes: 1 << 20, Start: 500, End: 600},
	}
	report := &diagnose.Report{
		Records:   []*observe.Record{r},
		Processes: []*diagnose.Process{{LaunchRank: 5, Host: "b"}},
	}
	assert.Equal(t, 1, newDiagnosedSource("test", report).Traces[0].Typical)

	report.Findings = []diagnose.Finding{{Cause: diagnose.Straggler, Ranks: []int{5}}}
	first := newDiagnosedSource("test", report).Traces[0]
	assert.Equal(t, 0, first.Typical)
	assert.Equal(t, process{Rank: 5, Host: "b"}, first.Members[1])
}

// After the operations have returned the error, a snapshot has no running collective.
func TestAbortedJobOpensOnFailedCollective(t *testing.T) {
	records := hungGrid()
	for _, r := range records {
		r.Running = nil
		r.Wait = nil
	}
	aborted := records[2]
	aborted.Abort = &observe.Abort{Rank: 1}
	aborted.Operations = append(aborted.Operations, observe.Operation{Name: "allreduce", Seq: 2, Bytes: 8, Start: 300, End: 310, Failed: true})

	s := newSource("test", newTraces(records))
	first := s.Traces[s.First]
	assert.Equal(t, "b", first.Group.Name)
	assert.False(t, s.Unselected)

	selected := first.Collectives[first.Typical]
	assert.EqualValues(t, 2, selected.Seq)
	assert.True(t, selected.Stuck)
	assert.True(t, selected.Incomplete)
}

func TestLabelsAreUnique(t *testing.T) {
	var records []*observe.Record
	for i, members := range [][]int{{1, 0}, {2, 3}, {2, 3}} {
		r := newRecord(fmt.Sprint(i), members, 0, observe.Time(100-i))
		r.Group.Name = "tensor"
		records = append(records, r)
	}
	records = append(records, newRecord("world", []int{0, 1, 2, 3}, 0, 100))

	var labels []string
	for _, trace := range newTraces(records) {
		labels = append(labels, trace.Label)
	}
	assert.Equal(t, []string{
		"tensor, generation 0, ranks 0, 1",
		"tensor, generation 0, ranks 2, 3 (2 of 2)",
		"tensor, generation 0, ranks 2, 3 (1 of 2)",
		"world, generation 0",
	}, labels)
}
