package diagnose_test

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/observe"
)

const ms = observe.Time(1e6)

// ring returns the records of collectives in which each rank sends one message to the next. The hosts'
// clocks are hours apart.
func ring(size, count int, late func(rank, seq int) observe.Time, transfer func(from int) observe.Time) (records []*observe.Record) {
	for rank := range size {
		r := &observe.Record{
			Group: observe.Group{ID: "a", Name: "world", Generation: 1, Rank: rank, LaunchRank: rank, Size: size, Host: fmt.Sprint("node", rank)},
			Time:  observe.Time(1+rank) * 1e13, Collectives: uint64(count),
		}
		from := (rank + size - 1) % size
		for seq := 1; seq <= count; seq++ {
			start := r.Time + late(rank, seq)
			ready := r.Time + max(late(rank, seq), late(from, seq))
			end := r.Time
			for other := range size {
				end = max(end, r.Time+late(other, seq)+transfer(other))
			}
			r.Operations = append(r.Operations, observe.Operation{Name: "allreduce", Seq: uint64(seq), Start: start, End: end})
			r.Spans = append(r.Spans,
				observe.Span{Seq: uint64(seq), Stage: observe.Sending, Peer: (rank + 1) % size, Bytes: 1e6, Start: start, End: start + 1},
				observe.Span{Seq: uint64(seq), Stage: observe.Receiving, Peer: from, Bytes: 1e6, Start: start, End: ready + transfer(from)})
			r.Time = end + ms
		}
		records = append(records, r)
	}
	return records
}

func delayIf(condition bool) observe.Time {
	if condition {
		return 140 * ms
	}
	return 0
}

func onTime(int, int) observe.Time { return 0 }
func fast(int) observe.Time        { return ms }

func TestSlowLink(t *testing.T) {
	for _, size := range []int{2, 4} {
		for slow := range size {
			r := diagnose.FromRecords(ring(size, 5, onTime, func(from int) observe.Time { return ms + delayIf(from == slow) }))
			require.Len(t, r.Findings, 1)
			f := r.Findings[0]
			assert.Equal(t, diagnose.SlowLink, f.Cause)
			assert.Equal(t, []int{slow, (slow + 1) % size}, f.Ranks)
			assert.InDelta(t, 140.0/142, f.Saving, 0.01)
		}
	}
}

func TestNoFault(t *testing.T) {
	for name, records := range map[string][]*observe.Record{
		"ranks take turns": ring(4, 40, func(rank, seq int) observe.Time { return delayIf(rank == seq%4) }, fast),
		"one pause":        ring(4, 40, func(rank, seq int) observe.Time { return delayIf(rank == 0 && seq == 9) }, fast),
		"all links slow":   ring(4, 40, onTime, func(int) observe.Time { return 140 * ms }),
	} {
		r := diagnose.FromRecords(records)
		assert.True(t, r.Healthy(), "%s:\n%v", name, r)
	}
}

func TestOverloadIsNoted(t *testing.T) {
	records := ring(2, 3, onTime, fast)
	records[1].CPUWait = 20
	assert.Contains(t, diagnose.FromRecords(records).String(), "the CPUs of rank 1 are overloaded")
}

// waiting returns the records of a subgroup in which launch rank a waits in a barrier for launch rank b.
func waiting(a, b int) (records []*observe.Record) {
	for rank, launchRank := range []int{a, b} {
		records = append(records, &observe.Record{Time: 6000 * ms, Group: observe.Group{
			ID: fmt.Sprint(a, b), Name: "world/sub", Rank: rank, LaunchRank: launchRank, Size: 2, Host: "node",
			Subgroup: true, LaunchRanks: []int{a, b},
		}})
	}
	r := records[0]
	r.Collectives, r.Wait = 1, &observe.Wait{Peer: 1}
	r.Running = []observe.Operation{{Name: "barrier", Seq: 1, Start: 1000 * ms}}
	return records
}

func TestStuckSubgroups(t *testing.T) {
	for _, c := range []struct {
		records []*observe.Record
		want    string
	}{
		{slices.Concat(waiting(4, 5), waiting(5, 7)), `rank 7 (node, rank 1 of "world/sub") did not call barrier #1`},
		{slices.Concat(waiting(4, 5), waiting(5, 7), waiting(7, 5)),
			"deadlock across groups: rank 5 waits in barrier #1 for rank 7, rank 7 waits"},
		{waiting(4, 5)[:1], "there is no record of rank 5"},
	} {
		r := diagnose.FromRecords(c.records)
		assert.Contains(t, unwrapped(t, r), c.want)
		assert.Len(t, r.Findings, 1, "want only the root cause")
	}
}

func TestMessagesInTable(t *testing.T) {
	records := ring(3, 1, onTime, fast)
	records[0].Running = []observe.Operation{{Name: observe.Probe, Peer: observe.AnyPeer, Start: records[0].Time}}
	records[1].Operations = []observe.Operation{{Name: observe.Recv, Seq: 1, Withdrawn: true}}
	records[2].Operations = []observe.Operation{{Name: observe.Send, Seq: 4}} // untimed

	r := diagnose.FromRecords(records)
	assert.True(t, r.Healthy(), r.String())
	for _, want := range []string{"in probe from any rank", "after withdrawn recv", "after send #4"} {
		assert.Contains(t, r.String(), want)
	}
}

func FuzzFromRecords(f *testing.F) {
	records := ring(2, 3, onTime, fast)
	for rank, r := range records {
		r.Running, r.Wait = []observe.Operation{{Name: observe.Recv, Peer: 1 - rank, Start: r.Time}}, &observe.Wait{Peer: 1 - rank}
		r.Time += 5000 * ms
	}
	var b bytes.Buffer
	require.NoError(f, observe.Write(&b, records...))
	require.Contains(f, diagnose.FromRecords(records).String(), "deadlock of ranks 0, 1")
	f.Add(b.Bytes())
	f.Fuzz(func(t *testing.T, data []byte) {
		if records, err := observe.Read(bytes.NewReader(data)); err == nil {
			assert.Contains(t, diagnose.FromRecords(records).String(), "Diagnosis")
		}
	})
}
