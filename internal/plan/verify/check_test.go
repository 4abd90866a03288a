package verify_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestAnyOrder checks that the result does not depend on the execution order.
func TestAnyOrder(t *testing.T) {
	rng := testenv.Rand(t)
	for _, build := range plantest.BasicPlans {
		p := build(5)
		var results [][][]string
		for range 20 {
			buffers, err := interpret(p, rng)
			require.NoError(t, err, "%v %s", p.Collective, p.Name)
			results = append(results, buffers)
			require.Equal(t, results[0], buffers, "%v %s", p.Collective, p.Name)
		}
	}
}

// TestCheckErrors checks the exact error for each kind of incorrect plan.
func TestCheckErrors(t *testing.T) {
	const header = "ringo schedule 1\n"
	for _, tt := range []struct{ text, want string }{
		{"allreduce x ranks 1 chunks 1\nrank 0\n",
			"rank 0 ends with chunk 0 complete but not finished"},

		{"allreduce x ranks 2 chunks 1\nrank 0\n  finish 0:1\nrank 1\n",
			"rank 0 step 0 (finish 0:1): chunk 0 holds no input from rank 1"},

		{"allgather x ranks 2 chunks 2\nrank 0\nrank 1\n",
			"rank 0 ends with nothing in chunk 1"},

		{"allgather x ranks 2 chunks 2\nrank 0\n  send 1:2 to 1\nrank 1\n  recv 1:2 from 0\n",
			"rank 0 step 0 (send 1:2 to 1): the rank does not hold chunk 1 yet"},

		{"allreduce x ranks 2 chunks 2\nrank 0\n  send 0:1 to 1\nrank 1\n  recv 0:2 from 0\n",
			"rank 1 step 0 (recv 0:2 from 0): chunks differ from the matching send, rank 0 step 0 (send 0:1 to 1)"},

		{"allreduce x ranks 2 chunks 1\nrank 0\n  send 0:1 to 1\nrank 1\n",
			"rank 0 step 0 (send 0:1 to 1): rank 1 has no matching receive"},

		{"allreduce x ranks 2 chunks 1\nrank 0\nrank 1\n  recv 0:1 from 0\n",
			"rank 1 step 0 (recv 0:1 from 0): rank 0 has no matching send"},

		{"allreduce x ranks 2 chunks 1\n" +
			"rank 0\n  recvreduce 0:1 from 1\n  send 0:1 to 1\n" +
			"rank 1\n  recvreduce 0:1 from 0\n  send 0:1 to 0\n",
			"deadlock: rank 0 step 0 (recvreduce 0:1 from 1) with rank 1 step 1 (send 0:1 to 0), which waits for " +
				"rank 0 step 1 (send 0:1 to 1) with rank 1 step 0 (recvreduce 0:1 from 0), which waits for the first"},

		{"allreduce x ranks 2 chunks 1\n" +
			"rank 0\n  send 0:1 to 1\n  send 0:1 to 1\n" +
			"rank 1\n  recvreduce 0:1 from 0\n  recvreduce 0:1 from 0\n  finish 0:1\n",
			"rank 1 step 2 (finish 0:1): chunk 0 holds the input from rank 0 twice"},

		{"reducescatter x ranks 1 chunks 1\nrank 0\n  finish 0:1\n  finish 0:1\n",
			"rank 0 step 1 (finish 0:1): chunk 0 is already finished"},

		{"allreduce x ranks 2 chunks 1\n" +
			"rank 0\n  send 0:1 to 1\n  recvreduce 0:1 from 1\n" +
			"rank 1\n  recvreduce 0:1 from 0\n  finish 0:1\n  send 0:1 to 0\n",
			"rank 0 step 1 (recvreduce 0:1 from 1): chunk 0 arrives finished and cannot be reduced further"},

		{"allreduce x ranks 4 chunks 2\n" + // only the order of the messages 0→1 closes the cycle
			"rank 0\n  recv 0:1 from 3\n  send 0:1 to 1\n  send 1:2 to 1\n" +
			"rank 1\n  recv 0:1 from 0\n  recv 1:2 from 0\n  send 1:2 to 2\n" +
			"rank 2\n  recv 1:2 from 1\n  send 0:2 to 3\n" +
			"rank 3\n  recv 0:2 from 2\n  send 0:1 to 0\n",
			"deadlock: rank 0 step 0 (recv 0:1 from 3) with rank 3 step 1 (send 0:1 to 0), which waits for " +
				"rank 2 step 1 (send 0:2 to 3) with rank 3 step 0 (recv 0:2 from 2), which waits for " +
				"rank 1 step 2 (send 1:2 to 2) with rank 2 step 0 (recv 1:2 from 1), which waits for " +
				"rank 0 step 2 (send 1:2 to 1) with rank 1 step 1 (recv 1:2 from 0), which waits for " +
				"rank 0 step 1 (send 0:1 to 1) with rank 1 step 0 (recv 0:1 from 0), which waits for the first"},

		{"allreduce x ranks 4 chunks 1\n" +
			"rank 0\n  send 0:1 to 1\n  recv 0:1 from 1\n" +
			"rank 1\n  recvreduce 0:1 from 0\n  send 0:1 to 3\n  recvreduce 0:1 from 2\n  finish 0:1\n  send 0:1 to 0\n" +
			"rank 2\n  send 0:1 to 3\n  recv 0:1 from 3\n  send 0:1 to 1\n  recv 0:1 from 3\n" +
			"rank 3\n  recvreduce 0:1 from 2\n  send 0:1 to 2\n  recvreduce 0:1 from 1\n  finish 0:1\n  send 0:1 to 2\n",
			"rank 2 ends with chunk 0 reduced in a different order than on rank 0"},
	} {
		p, err := plantest.ParsePlan([]byte(header + tt.text))
		require.NoError(t, err, "%q", tt.text)
		assert.EqualError(t, verify.Check(p), "schedule: "+tt.want, "%v", p)
	}
}

// TestLongDeadlock checks that a long cycle is abbreviated in the error.
func TestLongDeadlock(t *testing.T) {
	// Every rank of a ring forwards a chunk that it has yet to receive.
	const n = 20
	p := schedule.Plan{Collective: schedule.AllReduce, Name: "x", Ranks: n, Chunks: n}
	for r := range n {
		next, prev := (r+1)%n, (r+n-1)%n
		p.Steps = append(p.Steps, []schedule.Step{
			{Op: schedule.Recv, Peer: prev, Lo: 0, Hi: 1},
			{Op: schedule.Send, Peer: next, Lo: 0, Hi: 1},
		})
	}

	// The cycle has one message per rank, and the error lists the first 8 of the 20.
	assert.ErrorContains(t, verify.Check(p), "12 more, the last of which waits for the first")
}

// TestMalformedPlans makes one mistake at a time in a ring of three ranks.
func TestMalformedPlans(t *testing.T) {
	for want, change := range map[string]func(p *schedule.Plan){
		"unknown collective 0":                      func(p *schedule.Plan) { p.Collective = 0 },
		`name "a b" is not one word`:                func(p *schedule.Plan) { p.Name = "a b" },
		`name "" is not one word`:                   func(p *schedule.Plan) { p.Name = "" },
		"rank count 0 is not in":                    func(p *schedule.Plan) { p.Ranks = 0 },
		"rank count 65537 is not in":                func(p *schedule.Plan) { p.Ranks = schedule.MaxRanks + 1 },
		"chunk count -1 is not in":                  func(p *schedule.Plan) { p.Chunks = -1 },
		"needs 3 chunks, got 4":                     func(p *schedule.Plan) { p.Collective, p.Chunks = schedule.ReduceScatter, 4 },
		"lists the steps of 2":                      func(p *schedule.Plan) { p.Steps = p.Steps[:2] },
		"unknown operation 99":                      func(p *schedule.Plan) { p.Steps[0][0].Op = 99 },
		"rank 1 step 0 (send 0:1 to 3): peer 3":     func(p *schedule.Plan) { p.Steps[1][0].Peer = 3 },
		"the peer is the rank itself":               func(p *schedule.Plan) { p.Steps[1][0].Peer = 1 },
		"load reads the rank's own chunks":          func(p *schedule.Plan) { p.Steps[1][0].Op = schedule.Load },
		"chunk range 0:0 is empty":                  func(p *schedule.Plan) { p.Steps[1][0].Hi = 0 },
		"range 0:4 exceeds the plan's 3 chunks":     func(p *schedule.Plan) { p.Steps[1][0].Hi = 4 },
		"(finish 1:2 from 0): finish takes no peer": func(p *schedule.Plan) { p.Steps[1][4].Peer = 0 },
		"allgather has no operator to reduce":       func(p *schedule.Plan) { p.Collective = schedule.AllGather },
	} {
		p := plantest.PlanOf(schedule.AllReduce, "ring", 3)
		change(&p)
		assert.ErrorContains(t, verify.Check(p), want)
	}
}

// TestPlanTooLarge checks a plan with few steps but 2^28+1 chunk accesses, one more than the limit.
func TestPlanTooLarge(t *testing.T) {
	allChunks := schedule.Step{Op: schedule.Finish, Peer: -1, Lo: 0, Hi: schedule.MaxChunks}
	oneChunk := schedule.Step{Op: schedule.Finish, Peer: -1, Lo: 0, Hi: 1}
	p := schedule.Plan{
		Collective: schedule.AllReduce,
		Name:       "x",
		Ranks:      3,
		Chunks:     schedule.MaxChunks,
		Steps:      [][]schedule.Step{slices.Repeat([]schedule.Step{allChunks}, 256), {oneChunk}, nil}, // 256 × 2^20 + 1
	}
	assert.ErrorContains(t, verify.Check(p), "3 ranks with 1048576 chunks and 268435457")
}

func BenchmarkCheck(b *testing.B) {
	for _, n := range []int{64, 256, 1024} {
		b.Run(fmt.Sprintf("Ring%d", n), func(b *testing.B) {
			p := plantest.PlanOf(schedule.AllReduce, "ring", n)
			b.ReportAllocs()
			for b.Loop() {
				if err := verify.Check(p); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
