package placement_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/placement"
)

// racks returns a topology of 2 blocks × 2 racks × 2 nodes with 8 slots each.
func racks(t testing.TB) *placement.Topology {
	var nodes []placement.Node
	for i := range 8 {
		nodes = append(nodes, placement.Node{Name: fmt.Sprint("n", i), Location: fmt.Sprintf("b%d/r%d", i/4, i/2), Slots: 8})
	}

	topology, err := placement.NewTopology([]placement.Level{
		{Name: "node", LatencyUS: 5, GBPerS: 300},
		{Name: "rack", Label: "example.com/rack", LatencyUS: 5, GBPerS: 300},
		{Name: "block", Label: "example.com/block", LatencyUS: 10, GBPerS: 40},
		{Name: "cluster", LatencyUS: 20, GBPerS: 20},
	}, nodes)
	require.NoError(t, err)
	return topology
}

func TestAdvise(t *testing.T) {
	j := &placement.Job{Version: 1, Name: "train", Ranks: 16, Bytes: 256e6, StepS: 0.03, RemainingS: 4 * 3600}
	h, err := placement.Advise(racks(t), nil, j)
	require.NoError(t, err)

	feasible := h.FeasibleLevels()
	require.Equal(t, []string{"rack", "block", "cluster"}, []string{feasible[0].Name, feasible[1].Name, feasible[2].Name})
	// A ring of the 8 ranks of a node moves 2(8-1)/8 = 1.75 times the 0.256 GB.
	assert.InEpsilon(t, 1.75*0.256/300, feasible[0].AllReduceS, 0.15, "limited by the links within a node")
	assert.InEpsilon(t, 0.256/40, feasible[1].AllReduceS, 0.05, "the data crosses the uplink once")
	assert.InDelta(t, 1.16, feasible[1].Slowdown, 0.01)
	waste := feasible[1].Slowdown - 1.05 // beyond the tolerated 5%
	assert.InEpsilon(t, 4*3600*waste/(1-0.8), feasible[0].WaitS, 0.01, "Job.MaxWait at the default load")
	assert.Equal(t, slices.Concat(slices.Repeat([]string{"n0"}, 8), slices.Repeat([]string{"n1"}, 8)), h.Nodes)
	assert.Regexp(t, `In one rack, an AllReduce of 256 MB among 16 ranks takes 1\.\d+ms; this placement is worth waiting up to 2h`,
		h.Reasons[0])

	again, err := placement.ParseHint([]byte(h.Compact()))
	require.NoError(t, err)
	assert.Equal(t, h.Levels, again.Levels)

	j.Require = "rack"
	h, err = placement.Advise(racks(t), []int{8, 7, 8, 7, 8, 7, 8, 7}, j)
	require.NoError(t, err)
	assert.Empty(t, h.Nodes)
	assert.Len(t, h.FeasibleLevels(), 1)
	assert.Equal(t, "The job does not fit now: it needs 16 slots in one rack, but at most 15 are free.", h.Reasons[0])

	j.Ranks = 17
	_, err = placement.Advise(racks(t), nil, j)
	assert.ErrorContains(t, err, "job needs 17 slots in one rack, but at most 16 are available, even when the cluster is empty")
}

func TestWait(t *testing.T) {
	// waits returns the waits for a rack and a block if the costs of the named level are assumed.
	waits := func(load float64, assumed string) []float64 {
		topology := racks(t)
		levels := slices.Clone(topology.Levels())
		for i := range levels {
			levels[i].Assumed = levels[i].Name == assumed
		}

		topology, err := placement.NewTopology(levels, topology.Nodes())
		require.NoError(t, err)
		h, err := placement.Advise(topology, nil, &placement.Job{Ranks: 16, Bytes: 4e9, StepS: 0.3, RemainingS: 3600, ClusterLoad: load})
		require.NoError(t, err)
		return []float64{h.Levels[1].WaitS, h.Levels[2].WaitS}
	}

	known := waits(0.5, "")
	assert.InEpsilonSlice(t, []float64{5 * known[0], 5 * known[1]}, waits(0.9, ""), 0.01, "(1 - 0.5) / (1 - 0.9) = 5")
	assert.Equal(t, []float64{known[0], 0}, waits(0.5, "cluster"))
	assert.Equal(t, []float64{0, 0}, waits(0.5, "rack"))
}

func TestExplain(t *testing.T) {
	topology := racks(t)
	p := make(placement.Placement, 16)
	for rank := range p {
		p[rank] = rank % 2 * 4 // alternate between two blocks
	}
	text, err := placement.Explain(topology, p, &placement.Job{Ranks: 16, Bytes: 256e6, StepS: 0.3})
	require.NoError(t, err)
	assert.Equal(t, "16 ranks on 2 nodes of one cluster: an AllReduce of 256 MB takes 12.9ms. "+
		"A step takes 1.04 times as long as in the smallest domain that could hold the job.", text)
}

func TestInvalidJobs(t *testing.T) {
	for text, want := range map[string]string{
		`{"version":1,"ranks":0}`:                                 "has 0 ranks",
		`{"version":2,"ranks":4,"shape":"torus"}`:                 "has version 2, but",
		`{"version":1,"ranks":4,"requires":"rack"}`:               `unknown field "requires"`,
		`{"version":1,"ranks":4,"min":5}`:                         "has min 5, want 0 to 4",
		`{"version":1,"ranks":4,"overlap":2}`:                     "want 0 to 1",
		`{"version":1,"ranks":4,"bytes":-1}`:                      "finite and non-negative",
		`{"version":1,"ranks":4,"segment":3,"segment_in":"node"}`: "must be multiples of segment",
		`{"version":1,"ranks":4,"segment":2}`:                     "must be set together",
		`{"version":1,"ranks":4,"require":"rack","ranks":"many"}`: "parse job",
	} {
		_, err := placement.ParseJob([]byte(text))
		assert.ErrorContains(t, err, want, text)
	}

	// Level names can be checked only against a topology.
	j, err := placement.ParseJob([]byte(`{"version":1,"ranks":4,"bytes":1e6,"segment":4,"segment_in":"hut"}`))
	require.NoError(t, err)
	_, err = placement.Best(racks(t), nil, j)
	assert.ErrorContains(t, err, `unknown level "hut"; want one of node, rack, block, cluster`)
}

func TestInvalidTopologies(t *testing.T) {
	good, err := json.Marshal(racks(t))
	require.NoError(t, err)
	err = json.Unmarshal(good, &placement.Topology{})
	require.NoError(t, err)

	for _, c := range []struct{ old, new, want string }{
		{`"version":1`, `"version":7`, "has version 7, but"},
		{`"name":"block"`, `"name":"rack"`, "invalid or duplicate name"},
		{`"gb_per_s":40`, `"gb_per_s":0`, "gb_per_s > 0"},
		{`"gb_per_s":300`, `"gb_per_s":200`, "level rack is faster than level node"},
		{`"location":"b0/r0"`, `"location":"r0"`, `want the form "block/rack"`},
		{`"name":"n1"`, `"name":"n0"`, "duplicate node n0"},
		{`"slots":8`, `"slots":-8`, "-8 slots"},
		{`"name":"n1"`, `"name":"n1\\nrm -rf"`, "invalid node name"},
	} {
		bad := strings.Replace(string(good), c.old, c.new, 1)
		assert.ErrorContains(t, json.Unmarshal([]byte(bad), &placement.Topology{}), c.want)
	}
}

// withLevelNames turns a path such as "b0/r0/n0" into the location "block=b0/rack=r0/node=n0".
func withLevelNames(path string) string {
	names := []string{"zone", "block", "rack", "node"}
	domains := strings.Split(path, "/")
	for i, name := range names[len(names)-len(domains):] {
		domains[i] = name + "=" + domains[i]
	}
	return strings.Join(domains, "/")
}

func TestOutcome(t *testing.T) {
	h, err := placement.Advise(racks(t), nil, &placement.Job{Ranks: 16, Bytes: 256e6, Require: "block"})
	require.NoError(t, err)

	for locations, want := range map[string]string{
		"b0/r0/n0 b0/r0/n1": "all ranks are in one rack, as the hint prefers",
		// The hint has no zone level, so the zone is ignored.
		"x/b0/r0/n0 x/b0/r0/n1": "all ranks are in one rack, as the hint prefers",
		"b0/r0/n0 b0/r1/n2":     "the hint prefers one rack, but the ranks span the block; AllReduce takes 4.2 times as long",
		"b0/r0/n0 b1/r0/n4": "the scheduler ignored the hint: it requires one block, but the ranks span the cluster; " +
			"AllReduce takes 8.5 times as long as in one rack",
	} {
		var ranks []string
		for _, node := range strings.Fields(locations) {
			ranks = append(ranks, slices.Repeat([]string{withLevelNames(node)}, 8)...)
		}

		o, err := h.Outcome(ranks)
		require.NoError(t, err)
		assert.Equal(t, want, o.String())
	}

	_, err = h.Outcome([]string{"zone=z/node=n0", "zone=z/node=n1"})
	assert.ErrorContains(t, err, `rank 0 has location "zone=z/node=n0", which does not name a rack`)
	_, err = h.Outcome([]string{"rack=/node=n0", "rack=/node=n1"})
	assert.ErrorContains(t, err, "does not name a rack", "an empty label counts as missing")
}

// A job that is larger than any rack should use the fewest, counting the largest first.
func TestFewestDomains(t *testing.T) {
	levels := []placement.Level{{Name: "node", GBPerS: 100}, {Name: "rack", GBPerS: 10}, {Name: "cluster", GBPerS: 5}}
	var nodes []placement.Node
	for i, rack := range strings.Fields("a b c c c d") {
		nodes = append(nodes, placement.Node{Name: fmt.Sprint("n", i), Location: rack, Slots: 1})
	}
	topology, err := placement.NewTopology(levels, nodes)
	require.NoError(t, err)

	h, err := placement.Advise(topology, nil, &placement.Job{Ranks: 5, Bytes: 1e6})
	require.NoError(t, err)
	assert.Equal(t, 3, h.Levels[1].Domains)
	assert.Equal(t, "cluster", h.FitsIn)
	assert.Contains(t, h.Reasons, "The job is larger than any rack and needs at least 3 of them.")

	for used, want := range map[[5]int]string{
		{0, 1, 2, 3, 4}: "all ranks are in one cluster, as the hint prefers",
		{0, 1, 2, 3, 5}: "the hint prefers 3 domains of the level rack, but the ranks span 4",
	} {
		var locations []string
		for _, n := range used {
			locations = append(locations, topology.Location(nodes[n]))
		}
		o, err := h.Outcome(locations)
		require.NoError(t, err)
		assert.Equal(t, want, o.String())
	}
}

// Manifests request all ranks, so FitsIn must not depend on the size at which an elastic job is fastest.
func TestElasticJobFitsIn(t *testing.T) {
	j := &placement.Job{Ranks: 32, Min: 8, Bytes: 1e9}
	h, err := placement.Advise(racks(t), nil, j)
	require.NoError(t, err)
	require.Less(t, len(h.Nodes), j.Ranks, "the uplinks cost more than further ranks gain")
	assert.Equal(t, "block", h.FitsIn)

	h, err = placement.Advise(racks(t), []int{8, 8, 8, 0, 0, 0, 0, 0}, j)
	require.NoError(t, err)
	assert.NotEmpty(t, h.Nodes)
	assert.Empty(t, h.FitsIn)
}

func TestNoTimesFromAssumedCosts(t *testing.T) {
	levels := racks(t).Levels()
	for i := range levels {
		levels[i].Assumed = true
	}
	topology, err := placement.NewTopology(levels, racks(t).Nodes())
	require.NoError(t, err)

	h, err := placement.Advise(topology, nil, &placement.Job{Ranks: 16, Bytes: 256e6})
	require.NoError(t, err)
	assert.NotRegexp(t, "takes|allreduce_s|slowdown", fmt.Sprint(h.Reasons, h.Compact()))

	o, err := h.Outcome(slices.Repeat([]string{withLevelNames("b0/r0/n0"), withLevelNames("b0/r1/n2")}, 8))
	require.NoError(t, err)
	assert.Equal(t, "the hint prefers one rack, but the ranks span the block", o.String())
}

// TestMeasuredTimes checks that Level.Times overrides latency and bandwidth.
func TestMeasuredTimes(t *testing.T) {
	times := []placement.Sample{{Bytes: 0, US: 10}, {Bytes: 1e7, US: 2e5}, {Bytes: 2e7, US: 6e5}}
	levels := []placement.Level{{Name: "node", GBPerS: 10}, {Name: "cluster", GBPerS: 1, Times: times}}
	topology, err := placement.NewTopology(levels, []placement.Node{{Name: "a", Slots: 1}, {Name: "b", Slots: 1}})
	require.NoError(t, err)

	for bytes, seconds := range map[float64]float64{1e7: 0.2, 2e7: 0.4, 3e7: 0.8, 6e7: 2} { // 2 steps of half the bytes each
		assert.InEpsilon(t, seconds, topology.AllReduce(placement.Placement{0, 1}, &placement.Job{Bytes: bytes}).Seconds, 0.001,
			"%v bytes", bytes)
	}
}
