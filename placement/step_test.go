package placement_test

import (
	"encoding/json"
	"fmt"
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/placement"
)

// slowUplinks returns the racks ABCD and EFGH, whose NICs take 1 s per GB, and whose uplinks take 2 s.
func slowUplinks(t testing.TB) *placement.Topology {
	var nodes []placement.Node
	for i := range 8 {
		nodes = append(nodes, placement.Node{Name: string(rune('A' + i)), Location: fmt.Sprint(i / 4), Slots: 1})
	}
	topology, err := placement.NewTopology([]placement.Level{
		{Name: "node", GBPerS: 1000}, {Name: "rack", GBPerS: 1}, {Name: "cluster", GBPerS: 0.5},
	}, nodes)
	require.NoError(t, err)
	return topology
}

// jobWith parses a job of 4 ranks that computes for 10 s.
func jobWith(groups string) (*placement.Job, error) {
	return placement.ParseJob([]byte(`{"version": 1, "ranks": 4, "step_s": 10, "groups": [` + groups + `]}`))
}

// Halving-doubling on two racks of four sends the data once through each uplink, and 1.5 times within the racks.
func TestUplinkStall(t *testing.T) {
	const (
		bytes    = 512 << 10
		crossing = 2 * (bytes + 2*bytes/8) / 1e9 // with one chunk for each of two changes of partner
		stall    = 1.5 * bytes / 2 / 1e9
	)

	for _, c := range []struct{ calls, overlap, stalls float64 }{
		{calls: 4, overlap: 0, stalls: 4},
		{calls: 4, overlap: 0.5, stalls: 2},
		{calls: 4, overlap: 1, stalls: 1},
		{calls: 1, overlap: 1, stalls: 1},
	} {
		operations := []placement.Operation{{Name: "allreduce", Bytes: bytes, Calls: c.calls}}
		job := &placement.Job{Ranks: 8, Groups: []placement.Group{{Overlap: c.overlap, Operations: operations}}}

		cost := slowUplinks(t).AllReduce(parsePlacement("AEBFCGDH"), job)
		assert.Equal(t, "halving-doubling", cost.Algorithm)
		assert.InEpsilon(t, c.calls*crossing+c.stalls*stall, cost.Seconds, 0.001, "%+v", c)
	}
}

// The plan that follows racks sends the same bytes as halving-doubling, but stalls for only 3/4 of one window.
func TestStallOfOneWindow(t *testing.T) {
	for bytes, windows := range map[float64]float64{1 << 20: 1, 2 << 20: 2, 16 << 20: 4, 64 << 20: 8} {
		cost := slowUplinks(t).AllReduce(parsePlacement("AEBFCGDH"), &placement.Job{Ranks: 8, Bytes: bytes})
		assert.Equal(t, "hierarchical-sites", cost.Algorithm)
		assert.InEpsilon(t, (2*bytes+0.75*1.5*bytes/2/windows)/1e9, cost.Seconds, 0.001, "%v bytes", bytes)
	}
}

// A rack with a single node has nothing to reduce or to distribute, so the uplink stalls at only one end of the call.
func TestStallWithUnequalRacks(t *testing.T) {
	const (
		bytes   = 20 << 20
		windows = 2           // only two overlap, because the single node sends both partial sums and results
		within  = 1.5 * bytes // what each NIC of the large rack sends within that rack
	)

	cost := slowUplinks(t).AllReduce(parsePlacement("ABCDE"), &placement.Job{Ranks: 5, Bytes: bytes})
	assert.Equal(t, "hierarchical-sites", cost.Algorithm)
	assert.InEpsilon(t, (2*bytes+within/4/windows)/1e9, cost.Seconds, 0.001)
}

// In racks of two nodes, every window waits for the other rack, so at most two overlap. With a long latency, the pipeline
// uses fewer windows.
func TestFewerWindowsBetweenDistantRacks(t *testing.T) {
	seconds := func(bytes, latencyUS float64) float64 {
		var nodes []placement.Node
		for i := range 4 {
			nodes = append(nodes, placement.Node{Name: string(rune('A' + i)), Location: fmt.Sprint(i / 2), Slots: 1})
		}
		topology, err := placement.NewTopology([]placement.Level{
			{Name: "node", GBPerS: 1000}, {Name: "rack", GBPerS: 0.01}, {Name: "cluster", GBPerS: 0.005, LatencyUS: latencyUS},
		}, nodes)
		require.NoError(t, err)

		cost := topology.AllReduce(parsePlacement("ABCD"), &placement.Job{Ranks: 4, Bytes: bytes})
		assert.Equal(t, "hierarchical-sites", cost.Algorithm)
		return cost.Seconds
	}

	// A chunk has a quarter of the bytes. At the assumed rate, 512 KiB take eight latencies of 52 µs.
	for _, c := range []struct{ bytes, latencyUS, windows float64 }{
		{bytes: 64 << 20, latencyUS: 1, windows: 2},
		{bytes: 4 << 20, latencyUS: 52, windows: 2},
		{bytes: 3 << 20, latencyUS: 52, windows: 1.5},
		{bytes: 4 << 20, latencyUS: 200, windows: 1},
		{bytes: 32 << 20, latencyUS: 1000, windows: 2},
	} {
		assert.InEpsilon(t, (2*c.bytes+c.bytes/2/c.windows)/1e7, seconds(c.bytes, c.latencyUS), 0.005, "%+v", c)
	}
}

func TestGroups(t *testing.T) {
	const allReduce = `"operations": [{"name": "allreduce", "bytes": 1e9}]`
	collective := func(name string) string { return `{"operations": [{"name": "` + name + `", "bytes": 1e9}]}` }
	send := func(from, to int, blocks string) string {
		return fmt.Sprintf(`{"name": "send", "calls": 4, "blocks": %q, "messages": [{"from": %d, "to": %d, "bytes": 1e9}]}`,
			blocks, from, to)
	}
	chain := func(blocks string) string {
		return `{"operations": [` + send(0, 1, blocks) + "," + send(1, 2, blocks) + "," + send(2, 3, blocks) + `]}`
	}
	bothWays := `"operations": [` + send(0, 1, "") + "," + send(1, 0, "") + `]`
	const buckets = `"operations": [{"name": "allreduce", "calls": 4, "bytes": 1e9}]`
	const skewed = `{"operations": [{"name": "alltoallv", "messages": [
		{"from": 1, "to": 0, "bytes": 1e9}, {"from": 2, "to": 0, "bytes": 1e9}, {"from": 3, "to": 0, "bytes": 1e9},
		{"from": 0, "to": 3, "bytes": 1e9}]}]}`

	for name, c := range map[string]struct {
		groups, nodes string
		seconds       float64
	}{
		"allreduce":                 {collective("allreduce"), "ABCD", 1.5},
		"allgather":                 {collective("allgather"), "ABCD", 0.75},
		"reducescatter":             {collective("reducescatter"), "ABEF", 1},
		"broadcast":                 {collective("broadcast"), "ABEF", 2},
		"alltoall":                  {collective("alltoall"), "ABEF", 2},
		"alltoallv into a NIC":      {skewed, "ABCD", 3},
		"alltoallv into a rack":     {skewed, "ABEF", 4},
		"parallel groups":           {`{"ranks": [0, 1], ` + allReduce + `}, {"ranks": [2, 3], ` + allReduce + `}`, "ABEF", 1},
		"groups share an uplink":    {`{"ranks": [0, 1], ` + allReduce + `}, {"ranks": [2, 3], ` + allReduce + `}`, "AEBF", 4},
		"groups take turns":         {`{"name": "a", ` + allReduce + `}, {"name": "b", ` + allReduce + `}`, "ABCD", 3},
		"pipeline":                  {chain("both"), "ABCD", 3 + 3*2},
		"buffered pipeline":         {chain("receiver"), "ABCD", 3 + 3},
		"eager pipeline":            {chain("none"), "ABEF", 1 + 2 + 1},
		"pipelines share an uplink": {`{"ranks": [0, 1], ` + bothWays + `}, {"ranks": [2, 3], ` + bothWays + `}`, "AEBF", 32 - 7},
		"opposite pipelines":        {`{"ranks": [0, 1], ` + bothWays + `}, {"ranks": [2, 3], ` + bothWays + `}`, "AEFB", 16},
		"the last bucket remains":   {`{"overlap": 0.75, "window_s": 6, ` + buckets + `}`, "ABCD", 1.5},
		"the window is full":        {`{"overlap": 0.75, "window_s": 6, ` + buckets + `}`, "ABEF", 8 + 0.25 - 6}, // with one stall
		"hidden groups fill a link": {
			`{"name": "a", "overlap": 1, ` + buckets + `}, {"name": "b", "overlap": 1, ` + buckets + `}`, "ABCD", 12 - 10},
	} {
		t.Run(name, func(t *testing.T) {
			job, err := jobWith(c.groups)
			require.NoError(t, err)

			prediction, err := placement.Score(slowUplinks(t), parsePlacement(c.nodes), job)
			require.NoError(t, err)
			assert.InEpsilon(t, c.seconds, prediction.StepS-job.StepS, 0.01)
		})
	}
}

func TestOneGroupEqualsTheSimpleForm(t *testing.T) {
	simple := &placement.Job{Ranks: 4, StepS: 1, Bytes: 1e9, Overlap: 0.3}
	detailed := &placement.Job{Ranks: 4, StepS: 1, Groups: []placement.Group{
		{Overlap: 0.3, Operations: []placement.Operation{{Name: "allreduce", Bytes: 1e9}}},
	}}

	want, err := placement.Advise(slowUplinks(t), nil, simple)
	require.NoError(t, err)
	got, err := placement.Advise(slowUplinks(t), nil, detailed)
	require.NoError(t, err)

	assert.Equal(t, want.Nodes, got.Nodes)
	assert.Equal(t, want.Bytes, got.Bytes)
	assert.Greater(t, want.Levels[2].Slowdown, 1.1)
	for i := range want.Levels {
		assert.Equal(t, want.Levels[i].Slowdown, got.Levels[i].Slowdown)
	}
}

func TestInvalidGroups(t *testing.T) {
	for groups, want := range map[string]string{
		`{"ranks": [0, 4]}`:                      "lists rank 4",
		`{"ranks": [1, 1]}`:                      "lists rank 1",
		`{"overlap": 2}`:                         "overlap is 2",
		`{"operations": [{"name": "allredux"}]}`: "unknown name",
		`{"operations": [{"name": "send"}]}`:     "needs messages",

		`{"operations": [{"name": "allreduce", "calls": -1}]}`:                          "-1 calls",
		`{"ranks": [2, 3], "operations": [{"name": "batch", "messages": [{"to": 2}]}]}`: "members 0 to 1",
	} {
		_, err := jobWith(groups)
		assert.ErrorContains(t, err, want)
	}

	job, err := jobWith(`{"ranks": [2, 3]}`)
	require.NoError(t, err)
	_, err = placement.Score(slowUplinks(t), parsePlacement("AB"), job)
	assert.ErrorContains(t, err, "has 2 ranks, want the 4")

	job.Min = 2
	assert.ErrorContains(t, job.Validate(), "cannot be elastic")
}

func FuzzGroups(f *testing.F) {
	f.Add(`{"ranks": [0, 3], "overlap": 0.5, "operations": [{"name": "gather", "calls": 2, "bytes": 100}, {"name": "barrier"}]}`)
	f.Add(`{"operations": [{"name": "send", "messages": [{"from": 1, "to": 0, "bytes": 1e6}]}, {"name": "scan"}]}`)
	f.Add(`{"operations": [{"name": "alltoall"}, {"name": "scatter", "bytes": 9e18}, {"name": "reduce", "bytes": 1}]}`)
	topology := slowUplinks(f)

	f.Fuzz(func(t *testing.T, groups string) {
		job, err := jobWith(groups)
		if err != nil || job.Ranks != 4 {
			return
		}
		prediction, err := placement.Score(topology, parsePlacement("ABEF"), job)
		if err != nil {
			return
		}
		assert.GreaterOrEqual(t, prediction.StepS, job.StepS)
		_, err = json.Marshal(prediction)
		assert.NoError(t, err, "all times are finite")
	})
}

func TestAllReduceWithOtherSizes(t *testing.T) {
	const operations = `"operations": [{"name": "allreduce", "bytes": 1e9}, {"name": "alltoall", "bytes": 1e9}]`
	ofAll, err := jobWith(`{` + operations + `}`)
	require.NoError(t, err)
	ofSome, err := jobWith(`{"ranks": [0, 3], ` + operations + `}`)
	require.NoError(t, err)
	withMesh := *ofAll
	withMesh.Mesh = placement.Mesh{{Name: "data", Size: 4}}
	require.NoError(t, withMesh.Validate())

	topology := slowUplinks(t)
	nodes := placement.Placement{0, 1, 2, 3, 4, 5, 6, 7}
	for _, j := range []*placement.Job{ofAll, ofSome, &withMesh} {
		for size := range len(nodes) + 1 {
			step := j.StepTime(topology.AllReduce(nodes[:size], j).Seconds)
			assert.Equal(t, j != ofAll && size != 4, math.IsInf(step, 1), "%d ranks take %v s", size, step)
		}
	}
}

// A call with almost no data, like the reduction of a loss, cannot fill the stall of a large one.
func TestSmallCallHidesNoStall(t *testing.T) {
	predict := func(operations ...placement.Operation) float64 {
		job := &placement.Job{Ranks: 8, Groups: []placement.Group{{Overlap: 1, Operations: operations}}}
		return slowUplinks(t).AllReduce(parsePlacement("AEBFCGDH"), job).Seconds
	}
	gradients := placement.Operation{Name: "allreduce", Bytes: 4 << 20}
	loss := placement.Operation{Name: "allreduce", Bytes: 4}

	assert.GreaterOrEqual(t, predict(gradients, loss), predict(gradients))
}
