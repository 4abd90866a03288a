package schedule_test

import (
	"fmt"
	"hash/fnv"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// unevenShape returns a shape of n ranks that every algorithm accepts, with the root in the middle
// and hosts and sites of different sizes.
func unevenShape(n int) schedule.Shape {
	s := schedule.Shape{Ranks: n, Root: n / 2, Hosts: plantest.HostsOf(n, 2, 3, 1)}
	for host, ranks := range s.Hosts {
		site := fmt.Sprint(host%5%2, "/", host/5)
		s.Sites = append(s.Sites, slices.Repeat([]string{site}, len(ranks))...)
	}
	return s
}

// TestLookup checks that every named algorithm is correct and that invalid arguments are rejected.
func TestLookup(t *testing.T) {
	shape := schedule.Shape{Ranks: 5, Hosts: [][]int{{0, 1}, {2, 3, 4}}}
	for _, c := range schedule.Collectives() {
		assert.NotEmpty(t, schedule.Names(c), "the algorithms of %v", c)
	}
	for c, name := range plantest.Algorithms() {
		sch, err := schedule.Lookup(c, name, shape)
		require.NoError(t, err, "%v %s", c, name)

		p := sch.Plan()
		assert.NoError(t, verify.Check(p), "%v %s", c, name)
		assert.Equal(t, c, p.Collective)
		assert.Equal(t, name, p.Name)
	}

	sch, err := schedule.Lookup(schedule.Broadcast, "scatter-allgather", schedule.Shape{Ranks: 4, Root: 3})
	require.NoError(t, err)
	assert.Equal(t, 3, sch.Plan().Root)

	for _, c := range []schedule.Collective{0, schedule.AllGather} {
		_, err := schedule.Lookup(c, "halving-doubling", shape)
		assert.Error(t, err, "%v has no halving-doubling algorithm", c)
	}
	for _, bad := range []schedule.Shape{
		{},
		{Ranks: 4, Root: 4},
		{Ranks: 4, Root: -1},
		{Ranks: 4, Order: []int{0, 1, 2}},
	} {
		_, err := schedule.Lookup(schedule.Broadcast, "binomial", bad)
		assert.Error(t, err, "%+v", bad)
	}
}

func TestZeroRanksRejected(t *testing.T) {
	for c, name := range plantest.Algorithms() {
		_, err := schedule.Lookup(c, name, schedule.Shape{})
		assert.Error(t, err, "%v %s", c, name)
	}
}

func TestHostsAreChecked(t *testing.T) {
	for problem, hosts := range map[string][][]int{
		"no hosts":      nil,
		"missing rank":  {{0, 1}, {3}},
		"descending":    {{1, 0}},
		"empty host":    {{0}, {}},
		"repeated rank": {{0, 1}, {1, 2}},
	} {
		_, err := schedule.Lookup(schedule.AllReduce, "hierarchical", schedule.Shape{Hosts: hosts})
		assert.Error(t, err, problem)
	}

	interleaved := schedule.Shape{Hosts: [][]int{{0, 2}, {1, 3}}}
	_, err := schedule.Lookup(schedule.AllReduce, "hierarchical-ordered", interleaved)
	assert.Error(t, err, "interleaved hosts cannot reduce in rank order")
}

// TestOrder checks that Shape.Order is equivalent to permuting the plan.
func TestOrder(t *testing.T) {
	rng := testenv.Rand(t)
	for c, name := range plantest.Algorithms() {
		shape := schedule.Shape{Ranks: 6, Hosts: plantest.HostsOf(6, 2, 3, 1)}
		plain, err := schedule.Lookup(c, name, shape)
		require.NoError(t, err)

		order := rng.Perm(shape.Ranks)
		want, err := permute(plain.Plan(), order)
		if c.Prefix() {
			assert.Error(t, err, "%v cannot be permuted", c)
			continue
		}
		require.NoError(t, err)

		shape.Order = order
		shape.Root = want.Root
		ordered, err := schedule.Lookup(c, name, shape)
		require.NoError(t, err)
		assert.Equal(t, want, ordered.Plan(), "%v %s in the order %v", c, name, order)
	}
}

// TestVersions checks that an algorithm's steps do not change without its version, because ranks
// compare only versions. After changing steps, increment the version and run with -update.
func TestVersions(t *testing.T) {
	const file = "testdata/versions.txt" // one line per algorithm: collective, name, version, hash
	recorded, err := os.ReadFile(file)
	require.NoError(t, err)
	hasLineStarting := func(prefix string) bool { return strings.Contains("\n"+string(recorded), "\n"+prefix) }

	var current strings.Builder
	for c, name := range plantest.Algorithms() {
		version := schedule.Version(c, name)
		key := fmt.Sprintf("%v %s %d ", c, name, version)
		line := fmt.Sprintf("%s%016x\n", key, hashOfSteps(t, c, name))
		current.WriteString(line)

		if hasLineStarting(key) && !hasLineStarting(line) {
			t.Errorf("%v %s: steps changed but the version is still %d; increment it in algorithms.go", c, name, version)
		}
	}
	if t.Failed() {
		return // -update must not accept new steps under an old version
	}

	if *update {
		require.NoError(t, os.WriteFile(file, []byte(current.String()), 0o644))
		return
	}
	assert.Equal(t, string(recorded), current.String(), "rerun with -update to accept the change")
}

// hashOfSteps returns a hash of an algorithm's plans for 1 to 33 ranks.
func hashOfSteps(t *testing.T, c schedule.Collective, name string) uint64 {
	h := fnv.New64a()
	for n := 1; n <= 33; n++ {
		sch, err := schedule.Lookup(c, name, unevenShape(n))
		require.NoError(t, err)
		h.Write([]byte(sch.Plan().String()))
	}
	return h.Sum64()
}

// TestSendsPartialResults checks that every algorithm that sends partial results declares it.
func TestSendsPartialResults(t *testing.T) {
	for c, name := range plantest.Algorithms() {
		for n := 1; n <= 9; n++ {
			sch, err := schedule.Lookup(c, name, unevenShape(n))
			require.NoError(t, err)

			sentPartial := false
			il := plantest.NewInterleaver(sch.Plan())
			il.Sent = func(value string) {
				if value[0] == '(' { // reduced but not finished
					sentPartial = true
				}
			}
			_, err = il.Run(testenv.Rand(t))
			require.NoError(t, err)

			if sentPartial {
				assert.True(t, sch.SendsPartialResults(), "%v %s with %d ranks sends partial results", c, name, n)
			}
		}
	}
}

// TestHash checks that every parameter of a plan affects its hash.
func TestHash(t *testing.T) {
	seen := map[uint64]string{}
	assertNewHash := func(sch *schedule.Schedule) {
		what := fmt.Sprintf("%s %+v", sch.Name, sch.Shape)
		assert.Empty(t, seen[sch.Hash()], "hash collision for %s", what)
		seen[sch.Hash()] = what
	}

	for _, shape := range []schedule.Shape{
		{Ranks: 4},
		{Ranks: 5},
		{Ranks: 4, Root: 1},
		{Ranks: 4, Order: []int{0, 2, 1, 3}},
		{Ranks: 4, Order: []int{0, 1, 3, 2}},
	} {
		for _, name := range []string{"binomial", "scatter-allgather"} {
			sch, err := schedule.Lookup(schedule.Broadcast, name, shape)
			require.NoError(t, err)
			assertNewHash(sch)
			assert.Equal(t, sch.Plan().Schedule().Hash(), sch.Plan().Schedule().Hash(), "equal plans have equal hashes")
		}
	}

	for _, hosts := range [][][]int{
		{{0, 1}, {2, 3}},
		{{0}, {1, 2, 3}},
		{{0, 2}, {1, 3}},
		{{0, 1, 2}, {3}},
	} {
		sch, err := schedule.Lookup(schedule.AllReduce, "hierarchical", schedule.Shape{Hosts: hosts})
		require.NoError(t, err)
		assertNewHash(sch)
	}

	// The hash of a schedule that is made from a plan also depends on the steps.
	intact := plantest.PlanOf(schedule.AllReduce, "ring", 4)
	broken := plantest.PlanOf(schedule.AllReduce, "ring", 4)
	broken.Steps[3] = broken.Steps[3][1:]
	assert.NotEqual(t, intact.Schedule().Hash(), broken.Schedule().Hash())
}

// TestStepsScaleToManyRanks checks that generating one rank's steps is cheap in a very large group.
func TestStepsScaleToManyRanks(t *testing.T) {
	const ranks = 1 << 14
	for _, tt := range []struct {
		collective schedule.Collective
		name       string
	}{
		{schedule.AllReduce, "recursive-doubling"},
		{schedule.AllReduce, "chain"},
		{schedule.Broadcast, "binomial"},
	} {
		sch, err := schedule.Lookup(tt.collective, tt.name, schedule.Shape{Ranks: ranks})
		require.NoError(t, err)

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		steps := sch.Steps(ranks / 3)
		runtime.ReadMemStats(&after)

		assert.Less(t, len(steps), 100, tt.name)
		assert.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(32<<10), tt.name)
	}
}

// A shape with hosts need not repeat the number of ranks.
func TestLookupCountsRanksOfHosts(t *testing.T) {
	sch, err := schedule.Lookup(schedule.AllGather, "hierarchical", schedule.Shape{Hosts: [][]int{{0, 1}, {2}}})
	require.NoError(t, err)
	assert.NoError(t, verify.Check(sch.Plan()))
}
