package placement_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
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

// TestPredictions compares the time for 1 GB with the bandwidth term of a ring of n members,
// 2(n-1)/n × bytes/bandwidth. Each letter is one rank's node.
func TestPredictions(t *testing.T) {
	topology := flatTopology(t, 8, 8)
	for _, c := range []struct {
		ranks     string
		perPod    int
		algorithm string
		want      float64
	}{
		{"A", 0, "", 0},
		{"AAAA", 0, "direct", 1.5 / 10},
		{"ABCD", 0, "ring", 1.5 / 1.25},
		{"AAAABBBB", 0, "hierarchical", 1 / 1.25},
		{"ABABABAB", 0, "hierarchical", 1 / 1.25},
		{"AAAABBBBCCCC", 4, "hierarchical", 4.0 / 3 / 1.25},
		{"AAAABBBBCCCC", 1, "ring", 22.0 / 12 / 1.25},
	} {
		cost := topology.AllReduce(parsePlacement(c.ranks), &placement.Job{Bytes: 1e9, RanksPerPod: c.perPod})
		assert.Equal(t, c.algorithm, cost.Algorithm, "%+v", c)
		assert.InDelta(t, c.want, cost.Seconds, 0.05*c.want, "%+v", c)
	}
}

// gpuTopology returns four nodes with 8 slots in two NVLink domains.
func gpuTopology(t *testing.T, nics int) *placement.Topology {
	var nodes []placement.Node
	for i := range 4 {
		nodes = append(nodes, placement.Node{Name: fmt.Sprint(i), Location: fmt.Sprint(i / 2), Slots: 8, NICs: nics})
	}
	topology, err := placement.NewTopology([]placement.Level{
		{Name: "node", GBPerS: 900}, {Name: "accelerator", GBPerS: 900, NVLink: true}, {Name: "cluster", GBPerS: 12.5},
	}, nodes)
	require.NoError(t, err)
	return topology
}

func TestGPUNodes(t *testing.T) {
	for name, c := range map[string]struct {
		nics  int
		nodes string
		job   placement.Job
		want  float64 // seconds per GB
	}{
		"one node":           {1, "A", placement.Job{}, 1.75 / 900},
		"one pod per rank":   {1, "A", placement.Job{RanksPerPod: 1}, 1.75 / 12.5},
		"one NIC":            {1, "AB", placement.Job{}, 1 / 12.5},
		"eight NICs":         {8, "AB", placement.Job{}, 1 / 100.0},
		"one NVLink domain":  {1, "AB", placement.Job{MultiNodeNVLink: true}, 1.875 / 900},
		"two NVLink domains": {1, "ABCD", placement.Job{MultiNodeNVLink: true}, 1 / 25.0},
	} {
		c.job.Bytes = 100e9
		cost := gpuTopology(t, c.nics).AllReduce(parsePlacement(strings.Repeat(c.nodes, 8)), &c.job)
		assert.InEpsilon(t, 100*c.want, cost.Seconds, 0.05, "%s: %s", name, cost.Algorithm)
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
		order := placement.Order(topology, p)
		crossings := topology.Crossings(p, order)
		permutations(ranks, func(other []int) {
			for level, n := range topology.Crossings(p, other) {
				if n < crossings[level] {
					t.Fatalf("%v: the order %v crosses level %d less often than %v", p, other, level, order)
				}
			}
		})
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

// TestBestIsNearlyOptimal compares Best with an exhaustive search.
func TestBestIsNearlyOptimal(t *testing.T) {
	r := testenv.Rand(t)
	placedGangs, efficiency := 0, 0.0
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
		require.True(t, slices.IsSorted(placement.Order(topology, p)), "rank order must be optimal")
		efficiency += rate(t, topology, j, p) / want
		placedGangs++
	}
	assert.Greater(t, placedGangs, 100)
	t.Log("mean efficiency", efficiency/float64(placedGangs))
	assert.Greater(t, efficiency/float64(placedGangs), 0.98)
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

// TestTraffic checks that a job is slowed only by jobs that share its NICs.
func TestTraffic(t *testing.T) {
	for nics, factor := range map[int]float64{1: 2, 8: 1} {
		c := gpuTopology(t, nics)
		cost := func(ranks string) *placement.Cost {
			return c.AllReduce(parsePlacement(ranks), &placement.Job{Bytes: 1e8})
		}
		own, tr := cost("AABB"), c.NewTraffic()
		tr.Add(own, 0.5)
		assert.Equal(t, own.Seconds, tr.AllReduce(own, 0.5), "a job must not contend with itself")
		tr.Add(cost("AAA"), 1)
		assert.Equal(t, own.Seconds, tr.AllReduce(own, 0.5))
		tr.Add(cost("AD"), 1)
		assert.InEpsilon(t, factor*own.Seconds, tr.AllReduce(own, 0.5), 0.01)
		tr.Add(cost("AD"), -1)
		assert.Equal(t, own.Seconds, tr.AllReduce(own, 0.5))
	}
}
