package diagnose_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/observe"
)

// The accounts in this file cover 100 s, so that seconds are percent.
const elapsed = 100 * time.Second

// stalls returns 100 equal stalls with the given total.
func stalls(launchRank int, seconds float64) observe.Waits {
	total := time.Duration(seconds * float64(time.Second))
	return observe.Waits{LaunchRank: launchRank, Time: total, Count: 100, Longest: total / 100}
}

func inMessages(w observe.Waits) observe.Waits {
	w.InMessages = w.Time
	return w
}

// totalsOf returns totals in which everything else is computing.
func totalsOf(waits ...observe.Waits) observe.Totals {
	t := observe.Totals{Waits: waits}
	t.Computing = elapsed - t.Elapsed()
	t.LongestGap = t.Computing
	return t
}

// waits adds stalls to the account of rank, and gives all ranks an account.
func (g group) waits(rank int, waits ...observe.Waits) group {
	for _, r := range g {
		if r.Account == nil {
			r.Account = &observe.Account{Total: totalsOf()}
		}
	}
	a := g[rank].Account
	a.Total = totalsOf(append(a.Total.Waits, waits...)...)
	return g
}

// waitingInRing returns a group in which all ranks but the slow ones wait for their predecessor.
func waitingInRing(size int, seconds float64, slow ...int) group {
	g := world(size)
	for rank := range size {
		if !slices.Contains(slow, rank) {
			g.waits(rank, stalls((rank+size-1)%size, seconds))
		}
	}
	return g
}

// eachWaits changes all stalls of a record.
func eachWaits(change func(*observe.Waits)) func(*observe.Record) {
	return func(r *observe.Record) {
		for i := range r.Account.Total.Waits {
			change(&r.Account.Total.Waits[i])
		}
	}
}

func TestStragglers(t *testing.T) {
	rank2 := []string{"job: straggler [2]"}
	pipeline := func(lastStage float64) group {
		return world(4).
			waits(0, inMessages(stalls(1, 85))).
			waits(1, inMessages(stalls(0, 40)), inMessages(stalls(2, 45))).
			waits(2, inMessages(stalls(1, 50)), inMessages(stalls(3, 35))).
			waits(3, inMessages(stalls(2, 100-lastStage)))
	}
	shorten := func(r *observe.Record) {
		total := &r.Account.Total
		total.Computing /= 500
		eachWaits(func(w *observe.Waits) { *w = stalls(w.LaunchRank, w.Time.Seconds()/500) })(r)
	}
	recently := func(r *observe.Record) {
		r.Account.Recent = r.Account.Total
		r.Account.Total.Computing += 100 * elapsed
	}

	runDiagnosisTests(t, []diagnosisTest{
		{
			name:    "in a ring",
			records: waitingInRing(4, 60, 2),
			want:    rank2,
			wantText: "rank 2 (node2) computes for 100% of the time, and a typical process for 40%; " +
				"the others wait, and a fix would have saved up to 60.0 s of the last 100.0 s (60%)",
		},
		{name: "one of two", records: waitingInRing(2, 60, 1), want: []string{"job: straggler [1]"}},
		{
			name:     "the worst comes first",
			records:  waitingInRing(6, 60, 1, 4).waits(1, stalls(0, 20)),
			want:     []string{"job: straggler [4 1]"},
			wantText: "(also slow: rank 1)",
		},
		{name: "the majority is no straggler", records: waitingInRing(4, 60, 1, 2, 3)},
		{name: "by a sixth", records: waitingInRing(4, 15, 2), want: rank2},
		{name: "by a ninth", records: waitingInRing(4, 10, 2)},
		{name: "a busy CPU explains it", records: waitingInRing(4, 15, 2).with(waitsForCPU(1), 2)},
		{name: "a busy CPU does not", records: waitingInRing(4, 60, 2).with(waitsForCPU(50), 2), want: rank2},
		{name: "for too short a time", records: waitingInRing(4, 60, 2).with(shorten)},
		{name: "one long pause", records: waitingInRing(4, 60, 2).with(eachWaits(func(w *observe.Waits) { w.Longest = w.Time }))},
		{name: "two long pauses", records: waitingInRing(4, 60, 2).with(eachWaits(func(w *observe.Waits) { w.Longest = w.Time / 2 }))},
		{
			name:    "three pauses that are significant only together",
			records: waitingInRing(4, 15, 2).with(eachWaits(func(w *observe.Waits) { w.Longest = w.Time / 3 })),
			want:    rank2,
		},
		{name: "it has joined late", records: waitingInRing(4, 60, 2).with(func(r *observe.Record) { r.Account.Total.Computing /= 2 }, 2)},
		{
			name: "the recent period comes first",
			records: waitingInRing(4, 60, 0).with(func(r *observe.Record) {
				r.Account.Recent = waitingInRing(4, 30, 2)[r.Group.Rank].Account.Total
			}),
			want: rank2,
		},
		{name: "too few stalls", records: waitingInRing(4, 60, 2).with(eachWaits(func(w *observe.Waits) { w.Count = 1 }))},
		{name: "only recently", records: waitingInRing(4, 60, 2).with(recently), want: rank2, wantText: "of the last 100.0 s"},
		{
			name:    "a malformed account has only recent totals",
			records: waitingInRing(4, 60, 2).with(recently).with(func(r *observe.Record) { r.Account.Total = observe.Totals{} }, 1),
			want:    rank2,
		},
		{name: "nobody waits for it", records: world(3).waits(0, inMessages(stalls(1, 50))).waits(1, inMessages(stalls(0, 50)))},
		{
			name:    "in Agree",
			records: waitingInRing(4, 60, 2).with(eachWaits(func(w *observe.Waits) { w.LaunchRank = observe.AnyPeer })),
			want:    rank2,
		},
		{name: "a balanced pipeline", records: pipeline(15)},
		{
			name: "a slow stage, and few steps",
			records: pipeline(45).
				with(eachWaits(func(w *observe.Waits) { w.Longest = w.Time / 2 })).
				with(func(r *observe.Record) { r.Account.Total.LongestGap = 5 * time.Second }),
			want: []string{"job: straggler [3]"},
		},
		{name: "a slow stage", records: pipeline(45), want: []string{"job: straggler [3]"}, wantText: "(30%)"},
		{name: "after an abort", records: waitingInRing(4, 60, 2).aborted(0), want: []string{"world: aborted [0]", rank2[0]}},
	})
}

func TestImbalance(t *testing.T) {
	runDiagnosisTests(t, []diagnosisTest{
		{name: "taking turns", records: waitingInRing(4, 70), want: []string{"job: imbalance []"}, wantText: "(69%)"},
		{name: "jitter", records: waitingInRing(4, 20)},
		{name: "in messages", records: waitingInRing(4, 70).with(eachWaits(func(w *observe.Waits) { *w = inMessages(*w) }))},
		{name: "short stalls", records: waitingInRing(4, 70).with(eachWaits(func(w *observe.Waits) { w.Count = 10_000 }))},
		{name: "nobody computes", records: waitingInRing(4, 99)},
		{name: "busy CPUs", records: waitingInRing(4, 40).with(waitsForCPU(1))},
		{name: "next to another fault", records: waitingInRing(4, 70).aborted(0), want: []string{"world: aborted [0]"}},
	})
}

func TestSlowWorkers(t *testing.T) {
	pool := func(tasks ...uint64) group {
		g := world(1 + len(tasks))
		for i, n := range tasks {
			g.waits(0, inMessages(stalls(1+i, 99/float64(len(tasks)))))
			g[1+i].Operations = []observe.Operation{{Name: observe.Recv, Seq: n}, {Name: observe.Send, Seq: n}}
		}
		return g
	}

	runDiagnosisTests(t, []diagnosisTest{
		{name: "equal", records: pool(100, 90, 110)},
		{
			name:     "half as fast",
			records:  pool(100, 50, 100, 100),
			want:     []string{"job: straggler [2]"},
			wantText: "2.0 s per message to rank 0, and a typical worker for 1.0 s; a fix would have saved up to 12.5 s",
		},
		{name: "all CPUs are busy", records: pool(100, 50, 100, 100).with(waitsForCPU(2)), want: []string{"job: straggler [2]"}},
		{name: "its CPU is busy", records: pool(100, 50, 100, 100).with(waitsForCPU(2), 2)},
		{name: "by chance", records: pool(10, 5, 10, 10)},
		{name: "mostly idle", records: pool(100, 20, 100, 100).waits(2, inMessages(stalls(0, 80)))},
	})
}

func TestProcessTable(t *testing.T) {
	assert.Equal(t, `Diagnosis:
- straggler: rank 2 (node2) computes for 100% of the time, and a typical process
  for 40%; the others wait, and a fix would have saved up to 60.0 s of the last
  100.0 s (60%)

Group "world", generation 1, size 4
RANK  HOST   COMPUTE  TRANSFER  WAIT  FOR  NOW
0     node0      40%        0%   60%  2    idle
1     node1      40%        0%   60%  2    idle
2     node2     100%        0%    0%  -    idle
3     node3      40%        0%   60%  2    idle
`, diagnose.FromRecords(waitingInRing(4, 60, 2)).String())

	assert.Contains(t, diagnose.FromRecords(waitingInRing(256, 60, 3)).String(), `
RANK        HOST       COMPUTE  TRANSFER  WAIT  FOR  NOW
0-2, 4-255  255 hosts      40%        0%   60%  3    active
3           node3         100%        0%    0%  -    idle
`)
}

// TestSeveralAccounts gives a process the same account in two groups, and another from a second call of Join.
func TestSeveralAccounts(t *testing.T) {
	subgroup := newGroup("tensor", 1, 0).waits(1, stalls(1, 30))
	second := newGroup("second", 0, 1).waits(0, stalls(1, 20)).with(func(r *observe.Record) { r.Account.Start = 1 })
	r := diagnose.FromRecords(slices.Concat(world(2).waits(0, stalls(1, 30)), subgroup, second))

	assert.Equal(t, &diagnose.Shares{Seconds: 100, Computing: 0.5, Waiting: 0.5, WaitingFor: new(1)}, r.Processes[0].Time)
	assert.Equal(t, []string{"job: straggler [1]"}, findings(r))
}
