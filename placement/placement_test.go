package placement_test

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/testenv"
	"github.com/ringo-ccl/ringo/placement"
)

// flatTopology returns a cluster without racks whose nodes are named A, B and so on.
func flatTopology(t testing.TB, nodes, slots int) *placement.Topology {
	var list []placement.Node
	for i := range nodes {
		list = append(list, placement.Node{Name: string(rune('A' + i)), Slots: slots})
	}
	topology, err := placement.NewTopology([]placement.Level{
		{Name: "node", LatencyUS: 5, GBPerS: 10}, {Name: "cluster", LatencyUS: 50, GBPerS: 1.25}}, list)
	require.NoError(t, err)
	return topology
}

// TestPredictions checks known values of the cost model for 100 MB. Each letter is one rank's node.
func TestPredictions(t *testing.T) {
	topology := flatTopology(t, 8, 8)
	for ranks, want := range map[string]float64{
		"A": 0, "AAAA": 0.015030, "AABB": 0.120300, "AAAB": 0.120300, "ABCD": 0.120300, "ABAB": 0.240300, "AAAABBBB": 0.140700,
		"ABABABAB": 0.560700, "ABCDEFGH": 0.140700, "ABCDABCD": 0.280700, "AAAABBBBCCCCDDDD": 0.151500, "ABCDABCDABCDABCD": 0.601500,
	} {
		p := parsePlacement(ranks)
		assert.InDelta(t, want, topology.AllReduce(p, nil, 1e8), 1e-6, ranks)
		if best := topology.AllReduce(p, placement.Order(topology, p), 1e8); len(ranks) > 4 {
			assert.InDelta(t, map[int]float64{8: 0.140700, 16: 0.151500}[len(ranks)], best, 1e-6, "%s in the best order", ranks)
		}
	}
}

func parsePlacement(letters string) (p placement.Placement) {
	for _, c := range letters {
		p = append(p, int(c-'A'))
	}
	return p
}

// randomTopology returns a small cluster with random structure and link costs.
func randomTopology(t testing.TB, nodes, slots int) *placement.Topology {
	r := testenv.Rand(t)
	levels := []placement.Level{{Name: "node", LatencyUS: r.Float64() * 10, GBPerS: 1 + 10*r.Float64()}}
	for i := range 2 + r.IntN(3) {
		inner := levels[i]
		levels = append(levels, placement.Level{
			Name:      fmt.Sprint("level", i),
			LatencyUS: inner.LatencyUS + 20*r.Float64(),
			GBPerS:    levels[0].GBPerS * (0.1 + 0.9*r.Float64()),
		})
	}
	var list []placement.Node
	for i := range nodes {
		var location []string
		for range len(levels) - 2 {
			location = append(location, fmt.Sprint(r.IntN(2)))
		}
		list = append(list, placement.Node{
			Name: fmt.Sprint(i), Location: strings.Join(location, "/"), Slots: r.IntN(slots + 1), NICs: r.IntN(3),
		})
	}
	topology, err := placement.NewTopology(levels, list)
	require.NoError(t, err)
	return topology
}

// TestOrderIsOptimal compares Order with an exhaustive search.
func TestOrderIsOptimal(t *testing.T) {
	r := testenv.Rand(t)
	for round := range 60 {
		ranks := 2 + round%6
		if round%20 == 0 {
			ranks = 8 + round/20%2
		}
		topology := randomTopology(t, 5, 9)
		p := make(placement.Placement, ranks)
		for rank := range p {
			p[rank] = r.IntN(5)
		}
		bytes := r.Float64() * 1e8
		best := math.Inf(1)
		permutations(ranks, func(order []int) { best = min(best, topology.AllReduce(p, order, bytes)) })
		order := placement.Order(topology, p)
		require.InEpsilon(t, best, topology.AllReduce(p, order, bytes), 1e-9, "%v in the order %v", p, order)
		require.Equal(t, slices.Sorted(slices.Values(order)), slices.Collect(func(yield func(int) bool) {
			for i := range ranks {
				yield(i)
			}
		}))
	}
}

// permutations calls f with every ring order that starts at rank 0.
func permutations(n int, f func([]int)) {
	order := make([]int, n)
	for i := range order {
		order[i] = i
	}
	var from func(at int)
	from = func(at int) {
		if at == n {
			f(order)
			return
		}
		for i := at; i < n; i++ {
			order[at], order[i] = order[i], order[at]
			from(at + 1)
			order[at], order[i] = order[i], order[at]
		}
	}
	from(1)
}

// TestBestIsOptimal compares Best with an exhaustive search.
func TestBestIsOptimal(t *testing.T) {
	r := testenv.Rand(t)
	placedGangs := 0
	for range 500 {
		nodes := 1 + r.IntN(4)
		topology := randomTopology(t, nodes, 4)
		levels := topology.Levels()
		j := &placement.Job{Ranks: 1 + r.IntN(5), Bytes: r.Float64() * 1e8, StepS: r.Float64() / 10, Overlap: r.Float64()}
		j.Min = r.IntN(j.Ranks + 1)
		if j.Ranks%2 == 0 && r.IntN(2) == 0 {
			j.Segment, j.SegmentIn, j.Min = 2, levels[r.IntN(len(levels))].Name, j.Min/2*2
		}
		if r.IntN(2) == 0 {
			j.Require = levels[r.IntN(len(levels))].Name
		}
		free := make([]int, nodes)
		for i := range free {
			free[i] = r.IntN(topology.Nodes()[i].Slots + 1)
		}
		want := bruteForce(t, topology, free, j)
		p, err := placement.Best(topology, free, j)
		if want == 0 {
			require.ErrorAs(t, err, new(*placement.CapacityError), "%+v with %v free", j, free)
			continue
		}
		require.NoError(t, err)
		require.True(t, allowed(topology, free, j, p), "%v for %+v with %v free", p, j, free)
		require.InEpsilon(t, want, rate(t, topology, j, p), 1e-6, "%v for %+v with %v free", p, j, free)
		require.InEpsilon(t, topology.AllReduce(p, placement.Order(topology, p), j.Bytes)+1, topology.AllReduce(p, nil, j.Bytes)+1, 1e-9,
			"rank order must be optimal")
		placedGangs++
	}
	assert.Greater(t, placedGangs, 100)
}

// rate returns the throughput of a placement in ranks × steps per second.
func rate(t testing.TB, topology *placement.Topology, j *placement.Job, p placement.Placement) float64 {
	pred, err := placement.Score(topology, p, j)
	require.NoError(t, err)
	return float64(len(p)) / max(pred.StepS, 1e-12)
}

// bruteForce returns the highest rate of any allowed placement, or 0 if the job does not fit.
func bruteForce(t testing.TB, topology *placement.Topology, free []int, j *placement.Job) (best float64) {
	var extend func(p placement.Placement)
	extend = func(p placement.Placement) {
		if len(p) >= max(j.Min, 1) && (j.Min > 0 || len(p) == j.Ranks) && allowed(topology, free, j, p) {
			best = max(best, rate(t, topology, j, p))
		}
		if len(p) < j.Ranks {
			for n := range free {
				extend(append(p, n))
			}
		}
	}
	extend(nil)
	return best
}

// allowed reports whether p satisfies the job's constraints. It is independent of Best.
func allowed(topology *placement.Topology, free []int, j *placement.Job, p placement.Placement) bool {
	taken := make([]int, len(free))
	for _, n := range p {
		if taken[n]++; taken[n] > free[n] {
			return false
		}
	}
	together := func(ranks placement.Placement, level string) bool {
		at, err := topology.Level(level)
		if err != nil {
			return false
		}
		crossings := topology.Crossings(ranks, nil)
		return crossings[at] == 0
	}
	if j.Segment > 0 {
		if len(p)%j.Segment != 0 {
			return false
		}
		for segment := range slices.Chunk(p, j.Segment) {
			if !together(segment, j.SegmentIn) {
				return false
			}
		}
	}
	return j.Require == "" || together(p, j.Require)
}

func TestOrderLocations(t *testing.T) {
	for _, c := range []struct {
		locations string
		want      []int
	}{
		{"r1/a r1/a r1/b r2/c", []int{0, 1, 2, 3}},
		{"r1/a r2/b r1/a r2/b", []int{0, 2, 1, 3}},
		{"r1/a r2/b r1/c r2/d", []int{0, 2, 1, 3}},
		{"r1/a r2/b r2/b r1/a", []int{0, 1, 2, 3}}, // adjacent by wraparound
		{"z/a a/a z/b a/a", []int{0, 2, 1, 3}},     // by first rank, not by name
		{"a b a b", []int{0, 2, 1, 3}},
		{"a", []int{0}},
	} {
		assert.Equal(t, c.want, placement.OrderLocations(strings.Fields(c.locations)), c.locations)
	}
	assert.Equal(t, []int{0, 1, 2}, placement.OrderLocations([]string{"", "", ""}))
}

// BenchmarkBest places 1,024 ranks on 10,000 nodes with 8 slots each.
func BenchmarkBest(b *testing.B) {
	topology := largeTopology(b)
	j := &placement.Job{Ranks: 1024, Bytes: 1e9, StepS: 0.3}
	for b.Loop() {
		p, err := placement.Best(topology, nil, j)
		if err != nil || len(p) != 1024 {
			b.Fatal(len(p), err)
		}
	}
}

func largeTopology(t testing.TB) *placement.Topology {
	var nodes []placement.Node
	for i := range 10000 {
		nodes = append(nodes, placement.Node{Name: fmt.Sprint("n", i), Location: fmt.Sprintf("s%d/r%d", i/640, i/32), Slots: 8})
	}
	topology, err := placement.NewTopology([]placement.Level{
		{Name: "node", LatencyUS: 1, GBPerS: 300},
		{Name: "rack", LatencyUS: 10, GBPerS: 40},
		{Name: "block", LatencyUS: 20, GBPerS: 20},
		{Name: "cluster", LatencyUS: 30, GBPerS: 10},
	}, nodes)
	require.NoError(t, err)
	return topology
}

// TestTraffic checks that a job is slowed by a ring that shares its NIC, but not by an intra-node
// ring.
func TestTraffic(t *testing.T) {
	c := flatTopology(t, 4, 4)
	alone := placement.Placement{0, 0, 1, 1}
	tr := c.NewTraffic()
	tr.Add(alone, nil, 0.5)
	want := c.AllReduce(alone, nil, 1e8)
	assert.Equal(t, want, tr.AllReduce(alone, nil, 1e8, 0.5), "a ring must not contend with itself")
	tr.Add(placement.Placement{2, 2, 2}, nil, 1)
	assert.Equal(t, want, tr.AllReduce(alone, nil, 1e8, 0.5))
	tr.Add(placement.Placement{0, 3}, nil, 1)
	assert.InEpsilon(t, 2*want, tr.AllReduce(alone, nil, 1e8, 0.5), 0.01)
	tr.Add(placement.Placement{0, 3}, nil, -1)
	assert.Equal(t, want, tr.AllReduce(alone, nil, 1e8, 0.5))
}
