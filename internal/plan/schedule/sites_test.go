package schedule_test

import (
	"fmt"
	"math/rand/v2"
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

// inSites returns a shape with one rank per host. sites lists the sites of each, as in "a a b" or "a/1 a/2 b/1".
func inSites(sites string) schedule.Shape {
	s := schedule.Shape{Sites: strings.Fields(sites)}
	s.Hosts = plantest.HostsOf(len(s.Sites), 1)
	return s
}

// randomSites returns up to 8 hosts of different sizes, which are scattered over one or two levels of sites.
func randomSites(rng *rand.Rand) schedule.Shape {
	hosts := 1 + rng.IntN(8)
	nested := rng.IntN(2) == 0
	smallest, spread := 1+rng.IntN(2), 1+rng.IntN(3)

	var s schedule.Shape
	for range hosts {
		site := fmt.Sprint(rng.IntN(3))
		if nested {
			site += fmt.Sprint("/", rng.IntN(2))
		}

		var ranks []int
		for range smallest + rng.IntN(spread) {
			ranks = append(ranks, len(s.Sites))
			s.Sites = append(s.Sites, site)
		}
		s.Hosts = append(s.Hosts, ranks)
	}
	s.Ranks = len(s.Sites)
	return s
}

func lookUp(t *testing.T, c schedule.Collective, name string, shape schedule.Shape) *schedule.Schedule {
	sch, err := schedule.Lookup(c, name, shape)
	require.NoError(t, err)
	return sch
}

func TestPlansOnRandomSites(t *testing.T) {
	rng := testenv.Rand(t)
	for range 60 {
		shape := randomSites(rng)
		for c, name := range plantest.Algorithms() {
			sch := lookUp(t, c, name, shape)
			if !sch.FollowsSites() {
				continue
			}

			p := sch.Plan()
			require.NoError(t, verify.Check(p), "%v %s on %+v", c, name, shape)
			assert.ElementsMatch(t, sendsBetweenHosts(p, shape), slices.Collect(sch.Transfers()), "%v %s on %+v", c, name, shape)
		}
	}
}

// sendsBetweenHosts returns the messages that Schedule.Transfers should yield.
func sendsBetweenHosts(p schedule.Plan, shape schedule.Shape) []schedule.Transfer {
	var transfers []schedule.Transfer
	for _, ranks := range shape.Hosts {
		for _, rank := range ranks {
			finished := map[int]bool{}
			for _, s := range p.Steps[rank] {
				switch {
				case s.Op == schedule.Finish || s.Op == schedule.Recv:
					finished[s.Lo] = true
				case s.Op == schedule.Send && !slices.Contains(ranks, s.Peer):
					final := finished[s.Lo] || !p.Collective.Reduces()
					transfers = append(transfers, schedule.Transfer{From: rank, To: s.Peer, Chunk: s.Lo, Final: final})
				}
			}
		}
	}
	return transfers
}

// busiestDomain returns the most bytes that leave or enter one domain, as a share of all the data.
func busiestDomain(sch *schedule.Schedule, domainOf func(rank int) string) float64 {
	const elements = 5040 // a multiple of all numbers of parts
	layout := sch.Layout(1, elements)

	out, in := map[string]int{}, map[string]int{}
	busiest := 0
	for transfer := range sch.Transfers() {
		if from, to := domainOf(transfer.From), domainOf(transfer.To); from != to {
			out[from] += layout.Len(transfer.Chunk)
			in[to] += layout.Len(transfer.Chunk)
			busiest = max(busiest, out[from], in[to])
		}
	}
	return float64(busiest) / float64(layout.TotalLen())
}

// TestTrafficOfSitePlans checks the figures in docs/internals/algorithms.md.
func TestTrafficOfSitePlans(t *testing.T) {
	for _, test := range []struct {
		collective         schedule.Collective
		sites              string
		outer, inner, host float64 // the traffic of the busiest uplink at two levels, and of the busiest host
	}{
		{schedule.AllReduce, "a a a a a a a a", 0, 0, 1.75},
		{schedule.AllReduce, "a a a a b b b b", 1, 1, 1.75},
		{schedule.AllReduce, "a b a b a b a b", 1, 1, 1.75},
		{schedule.AllReduce, "a a a b b", 1, 1, 5. / 3},
		{schedule.AllReduce, "a a b", 1, 1, 1.5},
		{schedule.AllReduce, "a a a b b c", 4. / 3, 4. / 3, 16. / 9},
		{schedule.AllReduce, "a a a b b c c", 4. / 3, 4. / 3, 16. / 9},
		{schedule.AllReduce, "a/1 a/1 a/2 a/2 b/1 b/1 b/2 b/2", 1, 1.5, 1.75},

		{schedule.ReduceScatter, "a a a a b b b b", 0.5, 0.5, 0.875},
		{schedule.AllGather, "a a a a b b b b", 0.5, 0.5, 0.875},
		{schedule.ReduceScatter, "a a a b b", 0.6, 0.6, 13. / 15},
		{schedule.AllGather, "a a a b b", 0.6, 0.6, 13. / 15},
	} {
		shape := inSites(test.sites)
		sch := lookUp(t, test.collective, "hierarchical-sites", shape)
		outer := func(rank int) string { return shape.Sites[rank][:1] }
		inner := func(rank int) string { return shape.Sites[rank] }
		host := func(rank int) string { return fmt.Sprint(rank) }

		assert.InDelta(t, test.outer, busiestDomain(sch, outer), 1e-9, "outer sites of %+v", test)
		assert.InDelta(t, test.inner, busiestDomain(sch, inner), 1e-9, "inner sites of %+v", test)
		assert.InDelta(t, test.host, busiestDomain(sch, host), 1e-9, "hosts of %+v", test)
	}
}

func TestStallsBetweenSites(t *testing.T) {
	for _, test := range []struct {
		sites                    string
		allReduce, reduceScatter bool // an AllGather is like a ReduceScatter
	}{
		{sites: "a a a b b b"},
		{sites: "a a a a b b b b"},
		{sites: "z/a z/a z/a z/b z/b z/b"},
		{sites: "a/1 a/1 a/1 a/2 a/2 a/2 b/1 b/1 b/1 b/2 b/2 b/2"},
		{sites: "a a b b", allReduce: true},
		{sites: "a a a b", allReduce: true},
		{sites: "a a a b b b b", allReduce: true}, // all pairs of gateways occur in both phases
		{sites: "a/1 a/1 a/2 a/2 b/1 b/1 b/2 b/2", allReduce: true},
		{sites: "a a a b b b c c c", allReduce: true, reduceScatter: true},
		{sites: "z/a z/a z/a z/b z/b z/b z/c z/c z/c", allReduce: true, reduceScatter: true},
	} {
		stalls := func(c schedule.Collective) bool {
			return lookUp(t, c, "hierarchical-sites", inSites(test.sites)).StallsBetweenSites()
		}
		assert.Equal(t, test.allReduce, stalls(schedule.AllReduce), test.sites)
		assert.Equal(t, test.reduceScatter, stalls(schedule.ReduceScatter), test.sites)
		assert.Equal(t, test.reduceScatter, stalls(schedule.AllGather), test.sites)
	}

	assert.False(t, lookUp(t, schedule.AllReduce, "hierarchical", inSites("a a b b")).StallsBetweenSites())
}

// TestStallsWithinHosts has two sites of three hosts, whose two ranks send each other both inputs and results.
func TestStallsWithinHosts(t *testing.T) {
	shape := schedule.Shape{Sites: strings.Fields("a a a a a a b b b b b b")}
	shape.Ranks = len(shape.Sites)
	shape.Hosts = plantest.HostsOf(shape.Ranks, 2)
	assert.True(t, lookUp(t, schedule.AllReduce, "hierarchical-sites", shape).StallsBetweenSites())

	shape.Shared = true
	assert.False(t, lookUp(t, schedule.AllReduce, "hierarchical-sites", shape).StallsBetweenSites())
}

func TestSitesAffectTheHash(t *testing.T) {
	hashOf := func(name, sites string) uint64 { return lookUp(t, schedule.AllReduce, name, inSites(sites)).Hash() }
	assert.NotEqual(t, hashOf("hierarchical-sites", "a a b b"), hashOf("hierarchical-sites", "a b a b"))
	assert.Equal(t, hashOf("hierarchical", "a a b b"), hashOf("hierarchical", "a b a b"))

	shape := inSites("a a b b")
	shape.Sites = shape.Sites[:3]
	_, err := schedule.Lookup(schedule.AllReduce, "hierarchical-sites", shape)
	assert.ErrorContains(t, err, "the sites of 3 ranks, want 4")
}

// TestFanInOfSitePlans checks the estimate by which the engine decides how many calls may overlap.
func TestFanInOfSitePlans(t *testing.T) {
	fanIn := func(name, sites string) int { return lookUp(t, schedule.AllReduce, name, inSites(sites)).FanIn() }

	assert.Equal(t, 2, fanIn("hierarchical-sites", "a a a b b b"))
	assert.Equal(t, 1, fanIn("hierarchical-sites", "a a a a a a"), "a single site has a plain ring")
	assert.Equal(t, 1, fanIn("hierarchical", "a a a b b b"))
}
