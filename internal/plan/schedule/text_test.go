package schedule_test

import (
	"encoding"
	"errors"
	"flag"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"testing"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "write the golden files")

var (
	_ encoding.TextAppender  = schedule.Plan{}
	_ encoding.TextMarshaler = schedule.Plan{}
)

// golden returns the plans that have golden files in testdata.
func golden(t testing.TB) map[string]schedule.Plan {
	permuted, err := permute(planOf(schedule.AllReduce, "ring", 4), []int{0, 2, 1, 3})
	scattered, err2 := permute(planOf(schedule.ReduceScatter, "ring", 4), []int{0, 2, 1, 3})
	require.NoError(t, errors.Join(err, err2))
	return map[string]schedule.Plan{
		"ring-1":                        planOf(schedule.AllReduce, "ring", 1),
		"ring-2":                        planOf(schedule.AllReduce, "ring", 2),
		"ring-3":                        planOf(schedule.AllReduce, "ring", 3),
		"ring-4":                        planOf(schedule.AllReduce, "ring", 4),
		"ring-5":                        planOf(schedule.AllReduce, "ring", 5),
		"ring-8":                        planOf(schedule.AllReduce, "ring", 8),
		"ring-4-permuted":               permuted,
		"ring-reducescatter-4":          planOf(schedule.ReduceScatter, "ring", 4),
		"ring-reducescatter-4-permuted": scattered,
		"ring-allgather-4":              planOf(schedule.AllGather, "ring", 4),
		"chain-4":                       planOf(schedule.AllReduce, "chain", 4),
		"chain-reducescatter-4":         planOf(schedule.ReduceScatter, "chain", 4),
		"flat-3":                        planOf(schedule.AllReduce, "flat", 3),
		"flat-broadcast-3":              rootedPlan(schedule.Broadcast, "flat", 3, 1),
		"pairwise-3":                    planOf(schedule.AllReduce, "pairwise", 3),
		"pairwise-4":                    planOf(schedule.AllReduce, "pairwise", 4),
		"recursive-doubling-4":          planOf(schedule.AllReduce, "recursive-doubling", 4),
		"bruck-4":                       planOf(schedule.AllGather, "bruck", 4),
		"bruck-5":                       planOf(schedule.AllGather, "bruck", 5),
		"recursive-doubling-5":          planOf(schedule.AllReduce, "recursive-doubling", 5),
		"halving-doubling-4":            planOf(schedule.AllReduce, "halving-doubling", 4),
		"halving-doubling-6":            planOf(schedule.AllReduce, "halving-doubling", 6),
		"direct-1":                      planOf(schedule.AllReduce, "direct", 1),
		"direct-2":                      planOf(schedule.AllReduce, "direct", 2),
		"direct-3":                      planOf(schedule.AllReduce, "direct", 3),
		"direct-pull-3":                 planOf(schedule.AllReduce, "direct-pull", 3),
		"direct-reducescatter-3":        planOf(schedule.ReduceScatter, "direct", 3),
		"direct-allgather-3":            planOf(schedule.AllGather, "direct", 3),
		"direct-broadcast-3":            rootedPlan(schedule.Broadcast, "direct", 3, 2),
		"binomial-6":                    rootedPlan(schedule.Broadcast, "binomial", 6, 1),
		"scatter-allgather-4":           rootedPlan(schedule.Broadcast, "scatter-allgather", 4, 2),
		"hierarchical-2+1":              must(hostPlan("hierarchical", [][]int{{0, 1}, {2}})),
		"hierarchical-2+2":              must(hostPlan("hierarchical", [][]int{{0, 2}, {1, 3}})),
		"hierarchical-ordered-2+3":      must(hostPlan("hierarchical-ordered", [][]int{{0, 1}, {2, 3, 4}})),
	}
}

// TestGolden compares the plans with their golden files.
func TestGolden(t *testing.T) {
	for name, p := range golden(t) {
		file := filepath.Join("testdata", name+".txt")
		if *update {
			require.NoError(t, os.WriteFile(file, []byte(p.String()), 0o644))
		}
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		assert.Equal(t, p.String(), string(text), "%s differs; run with -update if the change is intended:\n%v", file, p)
		if q, err := schedule.ParsePlan(text); err != nil || !reflect.DeepEqual(p, q) {
			t.Errorf("%s: parsed plan differs: %v\n%v", file, err, q)
		}
		assert.NoError(t, verify.Check(p), file)
	}
}

func TestTextRoundTrip(t *testing.T) {
	rng := testenv.Rand(t)
	for n := 1; n <= 20; n++ {
		for _, build := range basicPlans {
			p, err := permute(build(n), rng.Perm(n))
			require.NoError(t, err)
			text, err := p.MarshalText()
			if err != nil || string(text) != p.String() {
				t.Fatalf("MarshalText differs from String: %v\n%s\n%v", err, text, p)
			}
			if q, err := schedule.ParsePlan(text); err != nil || !reflect.DeepEqual(p, q) {
				t.Fatalf("plan does not round-trip: %v\n%v", err, q)
			}
		}
	}
}

func TestMarshalRejectsMalformedPlan(t *testing.T) {
	p := planOf(schedule.AllReduce, "ring", 2)
	p.Name = "x\nrank 0"
	if text, err := p.MarshalText(); err == nil {
		t.Errorf("MarshalText returned %q, want an error", text)
	}
}

func TestNames(t *testing.T) {
	for _, tt := range []struct{ got, want string }{
		{schedule.AllReduce.String(), "allreduce"},
		{schedule.ReduceScatter.String(), "reducescatter"},
		{schedule.AllGather.String(), "allgather"},
		{schedule.Collective(99).String(), "schedule.Collective(99)"},
		{schedule.Op(99).String(), "schedule.Op(99)"},
		{schedule.Broadcast.String(), "broadcast"},
		{schedule.Step{Op: schedule.Signal, Peer: -1, Lo: 3, Hi: 4}.String(), "signal 3"},
		{schedule.Step{Op: schedule.Await, Peer: 2, Lo: 3, Hi: 4}.String(), "await 3 from 2"},
		{schedule.Step{Op: schedule.Put, Peer: 2, Lo: 0, Hi: 4}.String(), "put 0:4 to 2"},
		{schedule.Step{Op: schedule.Store, Peer: -1, Lo: 0, Hi: 4}.String(), "store 0:4"},
		{schedule.Step{Op: schedule.Send, Peer: 1, Lo: 2, Hi: 3}.String(), "send 2:3 to 1"},
		{schedule.Step{Op: schedule.RecvReduce, Peer: 0, Lo: 0, Hi: 4}.String(), "recvreduce 0:4 from 0"},
		{schedule.Step{Op: schedule.Finish, Peer: -1, Lo: 1, Hi: 2}.String(), "finish 1:2"},
	} {
		assert.Equal(t, tt.want, tt.got)
	}
	_, err := schedule.ParseCollective("alltosome")
	assert.Error(t, err, "unknown collective")
}

func TestParseErrors(t *testing.T) {
	const v, header = "ringo schedule 1\n", "ringo schedule 1\nallreduce x ranks 2 chunks 2\n"
	for _, tt := range []struct{ text, want string }{
		{"", "line 1: unexpected end of input"},
		{"ringo schedule 1", `line 1: the line "ringo schedule 1" has no newline`},
		{"ringo schedule 2\n", `line 1: "ringo schedule 2" is not "ringo schedule 1"`},
		{v, "line 2: unexpected end of input"},
		{v + "broadcast x ranks 2 chunks 2\n", `line 2: "broadcast x ranks 2 chunks 2" is not "COLLECTIVE`},
		{v + "allreduce x ranks 02 chunks 2\n", "line 2: \"allreduce x ranks 02 chunks 2\" is not"},
		{v + "allreduce x ranks 2 chunks +2\n", "line 2: \"allreduce x ranks 2 chunks +2\" is not"},
		{v + "allreduce x ranks 2 chunks 2 \n", "line 2: \"allreduce x ranks 2 chunks 2 \" is not"},
		{v + "allreduce x ranks 2 chunks 9999999999\n", "line 2: \"allreduce x ranks 2 chunks 9999999999\" is not"},
		{v + "allreduce x ranks 65537 chunks 2\n", "line 2: rank count 65537 is not in 1..65536"},
		{v + "allreduce x ranks 2 chunks 1048577\n", "line 2: chunk count 1048577 is not in 1..1048576"},
		{v + "allreduce x y ranks 2 chunks 2\n", `line 2: name "x y" is not one word`},
		{v + "allreduce " + strings.Repeat("x", 65) + " ranks 2 chunks 2\n", "line 2: name "},
		{header, "line 2: the text ends after 0 of 2 ranks"},
		{header + "rank 0\n", "line 3: the text ends after 1 of 2 ranks"},
		{header + "rank 1\n", "line 3: got rank 1, want rank 0"},
		{header + "rank 0\nrank 1\nrank 2\n", "line 5: rank 2 is out of range for 2 ranks"},
		{header + "rank x\n", `line 3: "rank x" is neither "rank N" nor an indented step`},
		{header + "\n", `line 3: "" is neither`},
		{header + "  finish 0:1\n", "line 3: step before the first rank"},
		{header + "rank 0\n  finish 0:1", `line 4: the line "  finish 0:1" has no newline`},
		{header + "rank 0\n  finish 0:1 \n", `line 4: "finish 0:1 " is not a step`},
		{header + "rank 0\n  finish 0:1\r\n", `line 4: "finish 0:1\r" is not a step`},
		{header + "rank 0\n  send 0:1\n", `line 4: "send 0:1" is not a step`},
		{header + "rank 0\n  send 0:1 from 1\n", `line 4: "send 0:1 from 1" is not a step`},
		{header + "rank 0\n  recv 0:1 to 1\n", `line 4: "recv 0:1 to 1" is not a step`},
		{header + "rank 0\n  recv :1 from 1\n", `line 4: "recv :1 from 1" is not a step`},
		{header + "rank 0\n  shout 0:1 to 1\n", `line 4: "shout 0:1 to 1" is not a step`},
		{header + "rank 0\n  send 0:1 to 0\n", "line 4: send 0:1 to 0: the peer is the rank itself"},
		{header + "rank 0\n  send 1:3 to 1\n", "line 4: send 1:3 to 1: range 1:3 exceeds the plan's 2 chunks"},
	} {
		if _, err := schedule.ParsePlan([]byte(tt.text)); err == nil || !strings.HasPrefix(err.Error(), "schedule: "+tt.want) {
			t.Errorf("%q: got %v, want %s", tt.text, err, tt.want)
		}
	}
}

// TestParseBoundsMemory parses a short input whose header declares a huge plan.
func TestParseBoundsMemory(t *testing.T) {
	text := []byte("ringo schedule 1\nallreduce x ranks 65536 chunks 1048576\nrank 0\n")
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err := schedule.ParsePlan(text)
	assert.Error(t, err, "only 1 of 65536 ranks is listed")
	runtime.ReadMemStats(&after)
	if n := after.TotalAlloc - before.TotalAlloc; n > 64<<10 {
		t.Errorf("%d bytes of text took %d bytes of memory", len(text), n)
	}
}

func FuzzParse(f *testing.F) {
	for _, p := range golden(f) {
		f.Add([]byte(p.String()))
	}
	f.Add([]byte("ringo schedule 1\nallgather x ranks 1 chunks 1\nrank 0\n"))
	f.Add([]byte("ringo schedule 1\nallreduce x ranks 2 chunks 9\nrank 0\n  send 0:9 to 1\nrank 1\n  recv 0:9 from 0\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		p, err := schedule.ParsePlan(text)
		if err != nil {
			return
		}
		require.Equal(t, string(text), p.String())
		steps := 0
		for _, s := range p.Steps {
			steps += len(s)
		}
		if p.Ranks > 64 || p.Chunks > 64 || steps > 1000 {
			return
		}
		_, _, _ = verify.Check(p), verify.RankOrdered(p), verify.LeftToRight(p)
		if p.Ranks > 8 || steps > 40 { // the reference's strings can double with every step
			return
		}
		if !referenceSupports(p) {
			return
		}
		new(tally).compare(t, p, rand.New(rand.NewPCG(10, 11)))
	})
}

// referenceSupports reports whether the reference interpreter can run p. It has no accumulators,
// shared memory or root.
func referenceSupports(p schedule.Plan) bool {
	for _, steps := range p.Steps {
		for _, s := range steps {
			switch s.Op {
			case schedule.Send, schedule.Recv, schedule.RecvReduce, schedule.Finish:
			default:
				return false
			}
		}
	}
	return p.Collective != schedule.Broadcast
}
