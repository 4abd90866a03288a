package observe_test

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
)

// A skewedJob builds the records of a job with one rank per host. Its methods take true times.
type skewedJob struct {
	skews   []observe.Time // by how much the clock of each host is ahead
	records []*observe.Record
	byRank  map[groupRank]*observe.Record
	seq     uint64
}

type groupRank struct {
	group string
	rank  int
}

const epoch = observe.Time(1e15)

// newSkewedJob returns a job whose first records are those of group "world", by rank.
func newSkewedJob(skews ...observe.Time) *skewedJob {
	j := &skewedJob{skews: skews, byRank: map[groupRank]*observe.Record{}}
	for rank := range skews {
		j.record("world", rank)
	}
	return j
}

func (j *skewedJob) record(group string, rank int) *observe.Record {
	key := groupRank{group, rank}
	if j.byRank[key] == nil {
		j.byRank[key] = &observe.Record{
			Group: observe.Group{ID: group, Rank: rank, Size: len(j.skews), Host: fmt.Sprint("node", rank)},
			Time:  epoch + j.skews[rank],
		}
		j.records = append(j.records, j.byRank[key])
	}
	return j.byRank[key]
}

func (j *skewedJob) add(group string, rank int, o observe.Operation) {
	o.Seq = j.seq
	o.Start += epoch + j.skews[rank]
	o.End += epoch + j.skews[rank]
	if o.Name == observe.Recv && o.End-o.Start >= 100 {
		o.Stall = observe.Stall{Peer: o.Peer, Start: o.Start, End: o.End}
	}

	r := j.record(group, rank)
	r.Operations = append(r.Operations, o)
}

// message adds a send that takes 2 ns, and its receive.
func (j *skewedJob) message(from, to int, sent, posted, received observe.Time) {
	j.seq++
	j.add("world", from, observe.Operation{Name: observe.Send, Peer: to, Start: sent, End: sent + 2})
	j.add("world", to, observe.Operation{Name: observe.Recv, Peer: from, Start: posted, End: received})
}

func (j *skewedJob) barrier(group string, start, end observe.Time, ranks ...int) {
	j.seq++
	for _, rank := range ranks {
		j.add(group, rank, observe.Operation{Name: "barrier", Start: start, End: end})
	}
}

// remaining returns by how much the times of each host are ahead now.
func (j *skewedJob) remaining() (skews []observe.Time) {
	for _, r := range j.records[:len(j.skews)] {
		skews = append(skews, r.Time-epoch)
	}
	return skews
}

// TestAlignStartedCollectives checks collectives that one rank ends before it is their turn on the other.
func TestAlignStartedCollectives(t *testing.T) {
	j := newSkewedJob(0, 0)
	j.seq++
	j.add("world", 0, observe.Operation{Name: "barrier", Start: 100, End: 101, Ahead: 90})
	j.add("world", 1, observe.Operation{Name: "barrier", Start: 900, End: 901, Ahead: 890})

	assert.Empty(t, observe.Align(j.records))
	assert.Equal(t, []observe.Time{0, 0}, j.remaining())
}

func TestAlignPipeline(t *testing.T) {
	for _, test := range []struct {
		name        string
		waits       bool
		skews, want []observe.Time
	}{
		// A message takes 10 ns, which Align cannot tell from an offset.
		{"synchronized", true, []observe.Time{0, 0, 0, 0}, []observe.Time{0, 0, 0, 0}},
		{"behind", true, []observe.Time{0, -1e9, -2e9, -3e9}, []observe.Time{0, -8, -16, -24}},
		{"ahead", true, []observe.Time{0, 1e9, 2e9, 3e9}, []observe.Time{0, -8, -16, -24}},
		{"synchronized with late receivers", false, []observe.Time{0, 0, 0, 0}, []observe.Time{0, 0, 0, 0}},
		{"behind with late receivers", false, []observe.Time{0, -1e9, -2e9, -3e9}, []observe.Time{0, -10, -20, -30}},
	} {
		t.Run(test.name, func(t *testing.T) {
			j := newSkewedJob(test.skews...)
			for step := range 5 {
				for stage := range 3 {
					sent := observe.Time(1000*step + 300*stage)
					posted := sent + 9
					if test.waits {
						posted = sent - 200
					}
					j.message(stage, stage+1, sent, posted, sent+10)
				}
			}

			assert.Empty(t, observe.Align(j.records))
			assert.Equal(t, test.want, j.remaining())
		})
	}
}

func TestAlignToTheLastStage(t *testing.T) {
	for _, skew := range []observe.Time{1e9, -1e9} {
		j := newSkewedJob(0, skew, 2*skew)
		j.message(2, 1, 0, -200, 10)
		j.message(1, 0, 300, 100, 310)

		assert.Empty(t, observe.Align(j.records))
		assert.Equal(t, []observe.Time{0, 8, 16}, j.remaining())
	}
}

func TestAlignGrid(t *testing.T) {
	j := newSkewedJob(0, 1e9, -2e9, 3e9)
	j.barrier("row 0", 0, 10, 0, 1)
	j.barrier("row 1", 0, 10, 2, 3)
	j.barrier("column 0", 100, 110, 0, 2)
	j.barrier("column 1", 100, 110, 1, 3)

	assert.Empty(t, observe.Align(j.records))
	assert.Equal(t, []observe.Time{0, 0, 0, 0}, j.remaining())
}

// In a random graph of messages, some are slow, so that the bounds between two hosts alone are not enough.
func TestAlignSatisfiesAllBounds(t *testing.T) {
	type message struct {
		from, to int
		latency  observe.Time
	}

	const hosts = 8
	random := testenv.Rand(t)
	for round := range 200 {
		skews := make([]observe.Time, hosts)
		for i := range skews {
			skews[i] = observe.Time(random.IntN(2000))
		}

		j := newSkewedJob(skews...)
		var messages []message
		for range 20 {
			m := message{from: random.IntN(hosts), to: random.IntN(hosts), latency: observe.Time(random.IntN(500))}
			j.message(m.from, m.to, 0, -observe.Time(random.IntN(50)), m.latency)
			messages = append(messages, m)
		}

		observe.Align(j.records)
		remaining := j.remaining()
		require.Equal(t, skews[0], remaining[0], "round %d", round)
		for _, m := range messages {
			require.LessOrEqual(t, remaining[m.from], remaining[m.to]+m.latency, "round %d", round)
		}
	}
}

func TestAlignUnconnectedHosts(t *testing.T) {
	j := newSkewedJob(0, 1e9, 2e9, 3e9, 4e9)
	j.barrier("first", 0, 10, 0, 1)
	j.barrier("second", 0, 10, 2, 3)

	assert.Equal(t, []string{"node2", "node3", "node4"}, observe.Align(j.records))
	assert.Equal(t, []observe.Time{0, 0, 2e9, 2e9, 4e9}, j.remaining())

	var export bytes.Buffer
	require.NoError(t, observe.WritePerfetto(&export, j.records))
	assert.Equal(t, 3, strings.Count(export.String(), "clock not aligned"), "once per process")
}

func TestAlignIgnoresFailedOperations(t *testing.T) {
	j := newSkewedJob(0, 0)
	j.message(0, 1, 0, -200, 10)
	j.message(0, 1, 2000, 500, 1000) // the receive fails before the send starts
	j.records[1].Operations[1].Failed = true

	assert.Empty(t, observe.Align(j.records))
	assert.Equal(t, []observe.Time{0, 0}, j.remaining())
}

func TestAlignWithDrift(t *testing.T) {
	j := newSkewedJob(0, 1e9, 2e9, 3e9)
	for step := range observe.Time(9) {
		j.barrier("first", 1000*step, 1000*step+10, 0, 1)
		j.barrier("second", 1000*step+100, 1000*step+110, 1, 2)
		j.barrier("third", 1000*step+200, 1000*step+210, 2, 3)
		j.skews[2] += 50
	}

	assert.Empty(t, observe.Align(j.records))
	assert.Equal(t, []observe.Time{0, 0, -200, 0}, j.remaining(), "node2 is right in the middle step")
}

// BenchmarkAlign measures the slow case, in which drift makes the bounds contradict each other.
func BenchmarkAlign(b *testing.B) {
	const hosts = 256
	ranks := make([]int, hosts)
	for i := range ranks {
		ranks[i] = i
	}

	j := newSkewedJob(make([]observe.Time, hosts)...)
	for step := range observe.Time(512) {
		j.barrier("world", 1000*step, 1000*step+10, ranks...)
		for rank := range hosts - 1 {
			j.message(rank, rank+1, 1000*step+500, 1000*step+300, 1000*step+510)
		}
		j.skews[1]++
	}

	for b.Loop() {
		observe.Align(j.records)
	}
}
