package schedule_test

import (
	"fmt"
	"hash/fnv"
	"os"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestLookup checks that every named algorithm is correct and that invalid arguments are rejected.
func TestLookup(t *testing.T) {
	s := schedule.Shape{Ranks: 5, Hosts: [][]int{{0, 1}, {2, 3, 4}}}
	for _, c := range schedule.Collectives() {
		assert.NotEmpty(t, schedule.Names(c), "the algorithms of %v", c)
		for _, name := range schedule.Names(c) {
			sch, err := schedule.Lookup(c, name, s)
			require.NoError(t, err, "%v %s", c, name)
			p := sch.Plan()
			if err := verify.Check(p); err != nil || p.Collective != c || p.Name != name {
				t.Errorf("%v %s: got %v %s, error %v", c, name, p.Collective, p.Name, err)
			}
		}
	}
	if sch, err := schedule.Lookup(schedule.Broadcast, "scatter-allgather", schedule.Shape{Ranks: 4, Root: 3}); err != nil || sch.Plan().Root != 3 {
		t.Errorf("got %v, %v; want a schedule with root 3", sch, err)
	}
	for _, c := range []schedule.Collective{0, schedule.AllGather} {
		_, err := schedule.Lookup(c, "halving-doubling", s)
		assert.Error(t, err, "%v has no halving-doubling algorithm", c)
	}
	for _, bad := range []schedule.Shape{{}, {Ranks: 4, Root: 4}, {Ranks: 4, Root: -1}, {Ranks: 4, Order: []int{0, 1, 2}}} {
		_, err := schedule.Lookup(schedule.Broadcast, "binomial", bad)
		assert.Error(t, err, "%+v", bad)
	}
}

// TestOrder checks that Shape.Order is equivalent to permuting the plan.
func TestOrder(t *testing.T) {
	rng := testenv.Rand(t)
	for _, c := range schedule.Collectives() {
		for _, name := range schedule.Names(c) {
			s := schedule.Shape{Ranks: 6, Hosts: plantest.HostsOf(6, 2, 3, 1)}
			sch, err := schedule.Lookup(c, name, s)
			require.NoError(t, err)
			s.Order = rng.Perm(s.Ranks)
			if c.Prefix() {
				_, err := permute(sch.Plan(), s.Order)
				assert.Error(t, err, "%v cannot be permuted", c)
				continue
			}
			want, err := permute(sch.Plan(), s.Order)
			require.NoError(t, err)
			s.Root = want.Root
			sch, err = schedule.Lookup(c, name, s)
			require.NoError(t, err)
			assert.Equal(t, want, sch.Plan(), "%v %s in the order %v", c, name, s.Order)
		}
	}
}

// TestVersions checks that an algorithm's steps do not change without its version, because ranks
// compare only versions. After changing steps, increment the version and run with -update.
func TestVersions(t *testing.T) {
	const file = "testdata/versions.txt"
	old, err := os.ReadFile(file)
	require.NoError(t, err)
	var now strings.Builder
	for _, c := range schedule.Collectives() {
		for _, name := range schedule.Names(c) {
			steps := fnv.New64a()
			for n := 1; n <= 33; n++ {
				sch, err := schedule.Lookup(c, name, schedule.Shape{Ranks: n, Root: n / 2, Hosts: plantest.HostsOf(n, 2, 3, 1)})
				require.NoError(t, err)
				steps.Write([]byte(sch.Plan().String()))
			}
			version := fmt.Sprintf("%v %s %d ", c, name, schedule.Version(c, name))
			line := fmt.Sprintf("%s%016x\n", version, steps.Sum64())
			now.WriteString(line)
			if before := "\n" + string(old); strings.Contains(before, "\n"+version) && !strings.Contains(before, "\n"+line) {
				t.Errorf("%v %s: steps changed but the version is still %d; increment it in algorithms.go",
					c, name, schedule.Version(c, name))
			}
		}
	}
	if *update && !t.Failed() {
		require.NoError(t, os.WriteFile(file, []byte(now.String()), 0o644))
	} else if !t.Failed() {
		assert.Equal(t, string(old), now.String(), "rerun with -update to accept the change")
	}
}

// TestSendsPartialResults checks that every algorithm that sends partial results declares it.
func TestSendsPartialResults(t *testing.T) {
	for _, c := range schedule.Collectives() {
		for _, name := range schedule.Names(c) {
			for n := 1; n <= 9; n++ {
				sch, err := schedule.Lookup(c, name, schedule.Shape{Ranks: n, Root: n / 2, Hosts: plantest.HostsOf(n, 2, 3, 1)})
				require.NoError(t, err)
				il, partial := plantest.NewInterleaver(sch.Plan()), false
				il.Sent = func(v string) { partial = partial || v[0] == '(' }
				_, err = il.Run(testenv.Rand(t))
				require.NoError(t, err)
				assert.False(t, partial && !sch.SendsPartialResults(), "%v %s with %d ranks sends partial results", c, name, n)
			}
		}
	}
}

// TestHash checks that every parameter of a plan affects its hash.
func TestHash(t *testing.T) {
	seen := map[uint64]string{}
	for _, s := range []schedule.Shape{
		{Ranks: 4}, {Ranks: 5}, {Ranks: 4, Root: 1}, {Ranks: 4, Order: []int{0, 2, 1, 3}},
		{Ranks: 4, Order: []int{0, 1, 3, 2}},
	} {
		for _, name := range []string{"binomial", "scatter-allgather"} {
			sch, err := schedule.Lookup(schedule.Broadcast, name, s)
			require.NoError(t, err)
			what := fmt.Sprintf("%s %+v", name, s)
			assert.Empty(t, seen[sch.Hash()], "hash collision for %s", what)
			seen[sch.Hash()] = what
			assert.Equal(t, sch.Plan().Schedule().Hash(), sch.Plan().Schedule().Hash())
		}
	}
	for _, hosts := range [][][]int{{{0, 1}, {2, 3}}, {{0}, {1, 2, 3}}, {{0, 2}, {1, 3}}, {{0, 1, 2}, {3}}} {
		sch, err := schedule.Lookup(schedule.AllReduce, "hierarchical", schedule.Shape{Hosts: hosts})
		require.NoError(t, err)
		assert.Empty(t, seen[sch.Hash()], "hash collision for %v", hosts)
		seen[sch.Hash()] = fmt.Sprint(hosts)
	}
	broken := plantest.PlanOf(schedule.AllReduce, "ring", 4)
	broken.Steps[3] = broken.Steps[3][1:]
	assert.NotEqual(t, plantest.PlanOf(schedule.AllReduce, "ring", 4).Schedule().Hash(), broken.Schedule().Hash())
}

// TestStepsScaleToManyRanks checks that generating one rank's steps is cheap in a very large group.
func TestStepsScaleToManyRanks(t *testing.T) {
	const ranks = 1 << 14
	for c, names := range map[schedule.Collective][]string{schedule.AllReduce: {"recursive-doubling", "chain"}, schedule.Broadcast: {"binomial"}} {
		for _, name := range names {
			sch, err := schedule.Lookup(c, name, schedule.Shape{Ranks: ranks})
			require.NoError(t, err)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			steps := sch.Steps(ranks / 3)
			runtime.ReadMemStats(&after)
			assert.Less(t, len(steps), 100, name)
			assert.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(32<<10), name)
		}
	}
}

func TestZeroRanksRejected(t *testing.T) {
	for _, c := range schedule.Collectives() {
		for _, name := range schedule.Names(c) {
			_, err := schedule.Lookup(c, name, schedule.Shape{})
			assert.Error(t, err, "%v %s", c, name)
		}
	}
}

func TestHostsAreChecked(t *testing.T) {
	for _, hosts := range [][][]int{nil, {{0, 1}, {3}}, {{1, 0}}, {{0}, {}}, {{0, 1}, {1, 2}}} {
		_, err := plantest.HostPlan("hierarchical", hosts)
		assert.Error(t, err, "invalid hosts %v", hosts)
	}
	_, err := plantest.HostPlan("hierarchical-ordered", [][]int{{0, 2}, {1, 3}})
	assert.Error(t, err, "interleaved hosts cannot reduce in rank order")
}
