package tuner_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/placement"
)

// profile returns the default costs with a fixed CPU count, so that more than two ranks on a host
// oversubscribe it.
func profile() *tuner.Profile {
	p := tuner.Default()
	p.Cores = 2
	return p
}

// allReduceQuery returns a query for an AllReduce in rank order on one host without shared memory.
func allReduceQuery(bytes, ranks int) tuner.Query {
	return tuner.Query{
		Collective:       schedule.AllReduce,
		Bytes:            bytes,
		Ranks:            ranks,
		Hosts:            []int{ranks},
		HostsConsecutive: true,
		Commutative:      true,
		RankOrder:        true,
		Algorithm:        tuner.Auto,
	}
}

// oneRankPerHost returns the Hosts of a query.
func oneRankPerHost(ranks int) []int { return slices.Repeat([]int{1}, ranks) }

func Example() {
	p := tuner.Default()
	p.Cores = 4
	c, err := p.Choose(tuner.Query{
		Collective:  schedule.AllReduce,
		Bytes:       1 << 20,
		Ranks:       4,
		Hosts:       []int{4},
		Commutative: true,
		RankOrder:   true,
		Algorithm:   tuner.Auto,
	})
	fmt.Println(c.Algorithm, err)
	// Output: pairwise <nil>
}

// The host with the most ranks per CPU counts, which need not have the most ranks or the fewest CPUs.
func TestDepthFollowsBusiestHost(t *testing.T) {
	p := tuner.Default()
	q := &tuner.Query{Ranks: 13, Hosts: []int{8, 1, 4}}
	assert.Equal(t, 4, p.Depth(q), "unknown CPUs")
	q.CPUs = []int{64, 1, 4}
	assert.Equal(t, 4, p.Depth(q))
	q.CPUs = []int{64, 1, 3}
	assert.Equal(t, 2, p.Depth(q))
	p.Cores = 8
	assert.Equal(t, 4, p.Depth(q), "the profile overrides the hosts")
}

func TestChoose(t *testing.T) {
	const (
		small = 64
		large = 64 << 20
	)
	for _, tt := range []struct {
		name         string
		collective   schedule.Collective // AllReduce if zero
		bytes        int
		partialBytes int
		hosts        []int
		shared       bool
		interleaved  bool // the ranks of a host are not consecutive
		anyOrder     bool
		want         string
	}{
		{name: "shared memory, small", bytes: small, hosts: []int{4}, shared: true, want: tuner.Direct},
		{name: "shared memory, large", bytes: 1 << 30, hosts: []int{4}, shared: true, want: tuner.Direct},

		{name: "messages, small", bytes: small, hosts: []int{4}, want: tuner.Flat},
		{name: "messages, large, oversubscribed", bytes: large, hosts: []int{4}, want: tuner.Chain},
		{name: "messages, large", bytes: large, hosts: []int{2}, want: tuner.Pairwise},

		{name: "above the mesh limit, small", bytes: small, hosts: []int{100}, want: tuner.Flat},
		{name: "above the mesh limit, large", bytes: 1 << 20, hosts: []int{100}, want: tuner.Chain},
		{
			name:       "above the mesh limit, reduce-scatter",
			collective: schedule.ReduceScatter,
			bytes:      1 << 20,
			hosts:      []int{100},
			want:       tuner.Chain,
		},
		{name: "above the mesh limit, any order", bytes: 256 << 20, hosts: oneRankPerHost(100), anyOrder: true, want: tuner.Ring},

		{name: "two hosts, large", bytes: large, hosts: []int{2, 2}, shared: true, want: tuner.HierarchicalOrdered},
		{name: "uneven hosts", bytes: large, hosts: []int{1, 3}, shared: true, want: tuner.HierarchicalOrdered},
		{name: "four hosts, any order", bytes: large, hosts: []int{4, 4, 4, 4}, shared: true, anyOrder: true, want: tuner.Hierarchical},
		{name: "non-consecutive ranks", bytes: large, hosts: []int{2, 2}, shared: true, interleaved: true, want: tuner.Pairwise},
		{name: "wider accumulator", bytes: large, partialBytes: 2 * large, hosts: []int{2, 1}, shared: true, want: tuner.Pairwise},

		{name: "broadcast, small", collective: schedule.Broadcast, bytes: small, hosts: []int{4}, want: tuner.Binomial},
		{
			name:       "broadcast, large, two hosts",
			collective: schedule.Broadcast,
			bytes:      large,
			hosts:      []int{2, 2},
			shared:     true,
			want:       tuner.Hierarchical,
		},
		{
			name:       "reduce, small, two hosts",
			collective: schedule.Reduce,
			bytes:      small,
			hosts:      []int{2, 2},
			shared:     true,
			anyOrder:   true,
			want:       tuner.Flat,
		},
		{name: "allgather", collective: schedule.AllGather, bytes: small, hosts: []int{4}, want: tuner.Flat},
	} {
		t.Run(tt.name, func(t *testing.T) {
			q := tuner.Query{
				Collective:       cmp.Or(tt.collective, schedule.AllReduce),
				Bytes:            tt.bytes,
				PartialBytes:     tt.partialBytes,
				Hosts:            tt.hosts,
				HostsConsecutive: !tt.interleaved,
				Shared:           tt.shared,
				Commutative:      true,
				RankOrder:        !tt.anyOrder,
				Algorithm:        tuner.Auto,
			}
			for _, ranks := range tt.hosts {
				q.Ranks += ranks
			}

			got, err := profile().Choose(q)
			require.NoError(t, err)
			assert.Equal(t, tt.want, got.Algorithm)
			assert.Contains(t, got.Reason, tt.want)
			assert.Len(t, got.Others, len(tuner.Algorithms())-1)
		})
	}
}

// RankOrder and non-commutative operators exclude algorithms that reorder the operands.
func TestRankOrder(t *testing.T) {
	maxRanks := 64
	if testing.Short() {
		maxRanks = 9
	}

	inRankOrder := []string{tuner.Direct, tuner.Flat, tuner.Pairwise, tuner.Chain, tuner.HierarchicalOrdered}
	requireRankOrder := func(q tuner.Query) {
		c, err := profile().Choose(q)
		require.NoError(t, err, "%+v", q)
		require.Contains(t, inRankOrder, c.Algorithm, "%+v", q)
	}

	for ranks := 3; ranks <= maxRanks; ranks++ {
		for bytes := 1; bytes <= 1<<30; bytes *= 8 {
			for _, hosts := range [][]int{{ranks}, {1, ranks - 1}} {
				q := allReduceQuery(bytes, ranks)
				q.Hosts = hosts
				q.Shared = len(hosts) > 1 // on one host, direct would always win
				requireRankOrder(q)

				q.RankOrder = false
				q.Commutative = false
				requireRankOrder(q)
			}
		}
	}
}

// A required algorithm is either selected or rejected with the reason.
func TestExplicitAlgorithm(t *testing.T) {
	q := allReduceQuery(64, 4)
	q.Algorithm = tuner.Pairwise
	c, err := profile().Choose(q)
	require.NoError(t, err)
	assert.Equal(t, tuner.Pairwise, c.Algorithm)
	assert.Contains(t, c.Reason, "was requested")

	for name, reason := range map[string]string{
		tuner.Ring:                "rank order",
		tuner.Direct:              "share memory",
		tuner.Binomial:            "allreduce",
		tuner.HierarchicalOrdered: "share memory",
	} {
		q.Algorithm = name
		_, err := profile().Choose(q)
		assert.ErrorContains(t, err, reason, name)
	}
}

// Ranks that receive the profile as JSON must select the same algorithms as rank 0.
func TestProfileJSONRoundTrip(t *testing.T) {
	original := profile()
	text, err := json.Marshal(original)
	require.NoError(t, err)
	received, err := calibration.Parse(text)
	require.NoError(t, err)

	for ranks := 1; ranks <= 40; ranks++ {
		for bytes := 0; bytes <= 1<<30; bytes = bytes*3 + 1 {
			want, _ := original.Choose(allReduceQuery(bytes, ranks))
			got, _ := received.Choose(allReduceQuery(bytes, ranks))
			require.Equal(t, want, got, "%d bytes, %d ranks", bytes, ranks)
		}
	}
}

// FuzzParse checks that no valid profile makes an estimate overflow for a realistic query.
func FuzzParse(f *testing.F) {
	seed, _ := json.Marshal(tuner.Default())
	f.Add(seed, 1<<20, 4)

	f.Fuzz(func(t *testing.T, text []byte, bytes, ranks int) {
		p, err := calibration.Parse(text)
		realisticSize := bytes >= 0 && bytes <= 1<<46
		realisticGroup := ranks >= 1 && ranks <= 1024
		if err != nil || !realisticSize || !realisticGroup {
			return
		}

		c, err := p.Choose(allReduceQuery(bytes, ranks))
		require.NoError(t, err)
		require.GreaterOrEqual(t, c.CostNS, int64(0), "%+v", c)
	})
}

// Estimates account for the traffic on a slow rack uplink.
func TestMeasuredTopology(t *testing.T) {
	// Nodes 0 to 3 are in one rack, and nodes 4 to 7 in another.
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

	cost := func(algorithm string, nodes placement.Placement) float64 {
		q := allReduceQuery(64<<20, 8)
		q.Hosts = oneRankPerHost(8)
		q.RankOrder = false
		q.Algorithm = algorithm
		for _, tier := range topology.Tiers(nodes) {
			q.Tiers = append(q.Tiers, tuner.Tier(tier))
		}

		p := profile()
		q.Network = p.NewNetwork(&q, nil, placement.Order(topology, nodes))
		c, err := p.Choose(q)
		require.NoError(t, err)
		return float64(c.CostNS)
	}

	inOrder := placement.Placement{0, 1, 2, 3, 4, 5, 6, 7}
	alternating := placement.Placement{0, 4, 1, 5, 2, 6, 3, 7}
	assert.Greater(t, cost(tuner.Pairwise, inOrder), 3*cost(tuner.HalvingDoubling, inOrder),
		"pairwise sends half of its messages over the uplink")
	assert.InEpsilon(t, cost(tuner.Ring, inOrder), cost(tuner.Ring, alternating), 0.01, "the ring follows the topology")
	assert.Greater(t, cost(tuner.Chain, alternating), 3*cost(tuner.Chain, inOrder), "the chain follows rank order")
}

func TestRingIsDefaultForLargeAllReduce(t *testing.T) {
	for _, hosts := range []int{3, 4, 6, 8, 16} {
		for _, mib := range []int{16, 64, 256, 1024} {
			q := allReduceQuery(mib<<20, hosts)
			q.Hosts = oneRankPerHost(hosts)
			q.RankOrder = false

			c, err := profile().Choose(q)
			require.NoError(t, err)
			assert.Equal(t, tuner.Ring, c.Algorithm, "%d hosts, %d MiB: %s", hosts, mib, c.Reason)
		}
	}
}

// The estimate of a bandwidth-bound collective follows the number of NICs and the slowest one's rate.
func TestNICs(t *testing.T) {
	// Between two hosts, the buffer crosses the link once in each direction.
	const bytes = 1 << 30
	hosts := []int{2, 2}
	cost := func(nics []tuner.NIC) int64 {
		q := allReduceQuery(bytes, 4)
		q.Hosts = hosts
		q.Shared = true
		q.NICs = nics
		c, err := profile().Choose(q)
		require.NoError(t, err)
		return c.CostNS
	}

	assert.InEpsilon(t, bytes, cost(tuner.Rails(hosts, 1, 8)), 0.01, "8 Gbit/s is one byte per nanosecond")

	nics := tuner.Rails(hosts, 2, 8)
	assert.InEpsilon(t, bytes/2, cost(nics), 0.01, "two NICs carry half each")

	nics[3] = tuner.NewNIC(3, 2)
	assert.InEpsilon(t, 2*bytes, cost(nics), 0.01, "one NIC carries half at a quarter of the rate")
}
