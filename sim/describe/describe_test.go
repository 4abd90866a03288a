package describe_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/resave"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/describe"
)

const racks = `
levels:
  - {name: node, latency_us: 5, gb_per_s: 50}
  - {name: rack, latency_us: 30, gb_per_s: 1.25}
  - {name: cluster, latency_us: 40, gb_per_s: 2.5}
nodes:
  - {name: a, count: 2, gpus: 4, location: rack0, type: h200, cpus: 64, memory_gb: 512}
  - {name: b, gpus: 2, location: rack1, links: [[0, 300], [300, 0]]}
changes:
  - {at: 1h, node: b}
  - {at: 2h, node: a1, gpu: 3}
  - {at: 150m, node: b, up: true}
  - {at: 3h, job: 7}
`

func TestBandwidthOverride(t *testing.T) {
	c, _, err := describe.Parse([]byte("gbit_per_s: 25\nnodes: [{name: a, gpus: 2}]"), 400)
	require.NoError(t, err)
	assert.InDelta(t, 50, c.Topology.NIC().GBPerS, 1e-9) // 400 Gbit/s
}

func TestParse(t *testing.T) {
	c, changes, err := describe.Parse([]byte(racks), 0)
	require.NoError(t, err)

	assert.Equal(t, []sim.Node{
		{Name: "a0", Location: "rack0", GPUs: 4, Type: "h200", CPUs: 64, MemoryGB: 512},
		{Name: "a1", Location: "rack0", GPUs: 4, Type: "h200", CPUs: 64, MemoryGB: 512},
		{Name: "b", Location: "rack1", GPUs: 2, Links: [][]float64{{0, 300}, {300, 0}}},
	}, c.Nodes)
	assert.Equal(t, 2.5, c.Topology.Levels()[2].GBPerS)
	assert.Equal(t, []sim.Change{
		{At: time.Hour, Node: "b", GPU: -1},
		{At: 2 * time.Hour, Node: "a1", GPU: 3},
		{At: 150 * time.Minute, Node: "b", GPU: -1, Up: true},
		{At: 3 * time.Hour, GPU: -1, Job: "7"},
	}, changes)
}

func TestParseErrors(t *testing.T) {
	tests := []struct{ text, want string }{
		{"nodes: [{name: a, gpu: 2}]", "field gpu is unknown"},
		{"nodes: [{name: a, gpus: 5000}]", "node a has 5000 GPUs; want 0 to 4096"},
		{"nodes: [{name: a, count: 2000000, gpus: 1}]", "more than 100000 nodes"},
		{"nodes: [{name: a, gpus: 2}]\nchanges: [{at: 1h, node: a, job: 1}]", "set either node or job"},
		{"nodes: [{name: a, gpus: 2, links: [[1]]}]", "links must be a 2x2 matrix"},
		{"nodes: [{name: a, gpus: 2, links: [[1], [1]]}]", "links must be a 2x2 matrix"},
		{"nodes: [{name: a, gpus: 2}, {name: a, gpus: 2}]", "duplicate node a"},
		{"nodes: []", "no nodes"},
		{"nodes: [{name: a, count: 2.7, gpus: 2}]", "want a whole number"},
		{"nodes: [{name: a, count: 0, gpus: 2}]", "no nodes"},
		{"nodes: [{name: a, gpus: 2}]\n---\nnodes: [{name: b, gpus: 2}]", "after its first document"},
		{"levels: [{name: node}]\nnodes: [{name: a, gpus: 2}]", "level"},
	}
	for _, test := range tests {
		_, _, err := describe.Parse([]byte(test.text), 0)
		assert.ErrorContains(t, err, test.want, test.text)
	}
}

// FuzzParse checks that every accepted description can be simulated without a panic.
func FuzzParse(f *testing.F) {
	f.Add([]byte(racks))
	f.Add([]byte("gbit_per_s: 25\nnodes: [{name: a, count: 2, gpus: 2}]"))
	f.Fuzz(func(t *testing.T, text []byte) {
		c, changes, err := describe.Parse(text, 0)
		if err != nil {
			return
		}
		_, _ = sim.Run(t.Context(), sim.Config{Cluster: c, Changes: changes, Scheduler: idle{}, Costs: sim.NewRing(c)})
	})
}

// idle is a scheduler that never starts a job.
type idle struct{}

func (idle) Schedule(*sim.View) ([]sim.Decision, sim.Time) { return nil, sim.Never }

func TestSavedDifferently(t *testing.T) { resave.Check(t, racks, describe.Decode) }
