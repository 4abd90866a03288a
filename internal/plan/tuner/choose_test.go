package tuner_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/placement"
)

func profile() *tuner.Profile {
	p := tuner.Default()
	p.Cores = 2
	return p
}

func allReduceQuery(bytes, ranks int) tuner.Query {
	return tuner.Query{Collective: schedule.AllReduce, Bytes: bytes, Ranks: ranks, Hosts: []int{ranks}, HostsConsecutive: true,
		Commutative: true, RankOrder: true, Algorithm: "auto"}
}

func Example() {
	p := tuner.Default()
	p.Cores = 4
	c, err := p.Choose(tuner.Query{Collective: schedule.AllReduce, Bytes: 1 << 20, Ranks: 4, Hosts: []int{4},
		Commutative: true, RankOrder: true, Algorithm: "auto"})
	fmt.Println(c.Algorithm, err)
	// Output: pairwise <nil>
}

func TestChoose(t *testing.T) {
	for _, c := range []struct {
		name string
		edit func(q *tuner.Query)
		want string
	}{
		{"shared memory, small", func(q *tuner.Query) { q.Shared = true }, tuner.Direct},
		{"shared memory, large", func(q *tuner.Query) { q.Shared, q.Bytes = true, 1<<30 }, tuner.Direct},
		{"messages, small", func(q *tuner.Query) {}, tuner.Flat},
		{"messages, large, oversubscribed", func(q *tuner.Query) { q.Bytes = 64 << 20 }, tuner.Chain},
		{"messages, large", func(q *tuner.Query) { q.Bytes, q.Ranks, q.Hosts = 64<<20, 2, []int{2} }, tuner.Pairwise},
		{"above the mesh limit, small", func(q *tuner.Query) { q.Ranks, q.Hosts = 100, []int{100} }, tuner.Flat},
		{"above the mesh limit, large", func(q *tuner.Query) { q.Ranks, q.Hosts, q.Bytes = 100, []int{100}, 1<<20 }, tuner.Chain},
		{"above the mesh limit, reduce-scatter", func(q *tuner.Query) {
			q.Collective, q.Ranks, q.Hosts, q.Bytes = schedule.ReduceScatter, 100, []int{100}, 1<<20
		}, tuner.Chain},
		{"above the mesh limit, any order", func(q *tuner.Query) {
			q.Ranks, q.Hosts, q.RankOrder, q.Bytes = 100, slices.Repeat([]int{1}, 100), false, 256<<20
		}, tuner.Ring},
		{"two hosts, large", func(q *tuner.Query) {
			q.Shared, q.Hosts, q.Bytes = true, []int{2, 2}, 64<<20
		}, tuner.HierarchicalOrdered},
		{"uneven hosts", func(q *tuner.Query) {
			q.Shared, q.Hosts, q.Bytes = true, []int{1, 3}, 64<<20
		}, tuner.HierarchicalOrdered},
		{"four hosts, any order", func(q *tuner.Query) {
			q.Shared, q.Ranks, q.Hosts, q.Bytes, q.RankOrder = true, 16, []int{4, 4, 4, 4}, 64<<20, false
		}, tuner.Hierarchical},
		{"non-consecutive ranks on each host", func(q *tuner.Query) {
			q.Shared, q.Hosts, q.HostsConsecutive, q.Bytes = true, []int{2, 2}, false, 64<<20
		}, tuner.Pairwise},
		{"two hosts, large, wider accumulator", func(q *tuner.Query) {
			q.Shared, q.Ranks, q.Hosts, q.Bytes, q.PartialBytes = true, 3, []int{2, 1}, 64<<20, 128<<20
		}, tuner.Pairwise},
		{"broadcast, small", func(q *tuner.Query) { q.Collective = schedule.Broadcast }, tuner.Binomial},
		{"broadcast, large, two hosts", func(q *tuner.Query) {
			q.Collective, q.Shared, q.Hosts, q.Bytes = schedule.Broadcast, true, []int{2, 2}, 64<<20
		}, tuner.Hierarchical},
		{"allgather", func(q *tuner.Query) { q.Collective = schedule.AllGather }, tuner.Flat},
	} {
		q := allReduceQuery(64, 4)
		c.edit(&q)
		got, err := profile().Choose(q)
		if err != nil || got.Algorithm != c.want {
			t.Errorf("%s: %s, %v; want %s", c.name, got.Algorithm, err, c.want)
		}
		if !strings.Contains(got.Reason, c.want) || len(got.Others) != len(tuner.Algorithms())-1 {
			t.Errorf("%s: got reason %q and %d alternatives; want the algorithm's name and all other algorithms",
				c.name, got.Reason, len(got.Others))
		}
	}
}

// RankOrder and non-commutative operators exclude algorithms that reorder the operands.
func TestRankOrder(t *testing.T) {
	rankOrder := map[string]bool{
		tuner.Direct: true, tuner.Flat: true, tuner.Pairwise: true, tuner.Chain: true, tuner.HierarchicalOrdered: true,
	}
	for ranks := 3; ranks <= 64; ranks++ {
		for bytes := 1; bytes <= 1<<30; bytes *= 8 {
			for _, hosts := range [][]int{{ranks}, {1, ranks - 1}} {
				q := allReduceQuery(bytes, ranks)
				q.Hosts, q.Shared = hosts, len(hosts) > 1
				c, err := profile().Choose(q)
				if err != nil || !rankOrder[c.Algorithm] {
					t.Fatalf("%+v: %s, %v; want a rank-order algorithm", q, c.Algorithm, err)
				}
				q.RankOrder, q.Commutative = false, false
				if c, err = profile().Choose(q); err != nil || !rankOrder[c.Algorithm] {
					t.Fatalf("%+v: %s, %v; want a rank-order algorithm", q, c.Algorithm, err)
				}
			}
		}
	}
}

// A required algorithm is either selected or rejected with the reason.
func TestExplicitAlgorithm(t *testing.T) {
	q := allReduceQuery(64, 4)
	q.Algorithm = tuner.Pairwise
	if c, err := profile().Choose(q); err != nil || c.Algorithm != tuner.Pairwise || !strings.Contains(c.Reason, "was requested") {
		t.Errorf("got %+v, %v; want the requested algorithm", c, err)
	}
	for name, reason := range map[string]string{
		tuner.Ring: "rank order", tuner.Direct: "share memory", tuner.Binomial: "allreduce", tuner.HierarchicalOrdered: "share memory",
	} {
		q.Algorithm = name
		_, err := profile().Choose(q)
		assert.ErrorContains(t, err, reason, name)
	}
}

// Ranks that receive the profile as JSON must select the same algorithms as rank 0.
func TestProfileJSONRoundTrip(t *testing.T) {
	p := profile()
	b, err := json.Marshal(p)
	require.NoError(t, err)
	r, err := calibration.Parse(b)
	require.NoError(t, err)
	for ranks := 1; ranks <= 40; ranks++ {
		for bytes := 0; bytes <= 1<<30; bytes = bytes*3 + 1 {
			a, _ := p.Choose(allReduceQuery(bytes, ranks))
			b, _ := r.Choose(allReduceQuery(bytes, ranks))
			require.Equal(t, b, a, "%d bytes, %d ranks", bytes, ranks)
		}
	}
}

func FuzzParse(f *testing.F) {
	b, _ := json.Marshal(tuner.Default())
	f.Add(b, 1<<20, 4)
	f.Fuzz(func(t *testing.T, b []byte, bytes, ranks int) {
		p, err := calibration.Parse(b)
		if err != nil || bytes < 0 || bytes > 1<<46 || ranks < 1 || ranks > 1024 {
			return
		}
		c, err := p.Choose(allReduceQuery(bytes, ranks))
		if err != nil || c.CostNS < 0 {
			t.Fatalf("got %+v, %v; want a non-negative cost", c, err)
		}
	})
}

// Estimates account for the traffic on a slow rack uplink.
func TestMeasuredTopology(t *testing.T) {
	p := profile()
	var nodes []placement.Node
	for i := range 8 {
		nodes = append(nodes, placement.Node{Name: fmt.Sprint(i), Location: fmt.Sprint("r", i/4), Slots: 1})
	}
	topology, err := placement.NewTopology([]placement.Level{
		{Name: "node", GBPerS: 10},
		{Name: "rack", LatencyUS: 50, GBPerS: 1.25},
		{Name: "cluster", LatencyUS: 50, GBPerS: 0.6},
	}, nodes)
	require.NoError(t, err)
	q := allReduceQuery(64<<20, 8)
	q.Hosts, q.RankOrder = slices.Repeat([]int{1}, 8), false
	cost := func(algorithm string, nodes placement.Placement) float64 {
		q.Algorithm = algorithm
		q.Tiers = nil
		for _, tier := range topology.Tiers(nodes) {
			q.Tiers = append(q.Tiers, tuner.Tier(tier))
		}
		q.Network = p.NewNetwork(&q, nil, placement.Order(topology, nodes))
		c, err := p.Choose(q)
		require.NoError(t, err)
		return float64(c.CostNS)
	}
	inOrder, alternating := placement.Placement{0, 1, 2, 3, 4, 5, 6, 7}, placement.Placement{0, 4, 1, 5, 2, 6, 3, 7}
	assert.Greater(t, cost(tuner.Pairwise, inOrder), 3*cost(tuner.HalvingDoubling, inOrder),
		"pairwise sends half of its messages over the uplink")
	assert.InEpsilon(t, cost(tuner.Ring, inOrder), cost(tuner.Ring, alternating), 0.01, "the ring follows the topology")
	assert.Greater(t, cost(tuner.Chain, alternating), 3*cost(tuner.Chain, inOrder), "the chain follows rank order")
}

func TestRingIsDefaultForLargeAllReduce(t *testing.T) {
	for _, hosts := range []int{3, 4, 6, 8, 16} {
		for _, mib := range []int{16, 64, 256, 1024} {
			q := allReduceQuery(mib<<20, hosts)
			q.Hosts, q.RankOrder = slices.Repeat([]int{1}, hosts), false
			c, err := profile().Choose(q)
			require.NoError(t, err)
			assert.Equal(t, tuner.Ring, c.Algorithm, "%d hosts, %d MiB: %s", hosts, mib, c.Reason)
		}
	}
}

// The estimate of a bandwidth-bound collective follows the number of NICs and the slowest one's rate.
func TestNICs(t *testing.T) {
	cost := func(nics []tuner.NIC) int64 {
		q := allReduceQuery(1<<30, 4)
		q.Hosts, q.Shared, q.NICs = []int{2, 2}, true, nics
		c, err := profile().Choose(q)
		require.NoError(t, err)
		return c.CostNS
	}
	assert.InEpsilon(t, 1<<30, cost(tuner.Rails([]int{2, 2}, 1, 8)), 0.01, "8 Gbit/s is one byte per nanosecond")
	nics := tuner.Rails([]int{2, 2}, 2, 8)
	assert.InEpsilon(t, 1<<29, cost(nics), 0.01)
	nics[3] = tuner.NewNIC(3, 2)
	assert.InEpsilon(t, 1<<31, cost(nics), 0.01)
}
