package kube_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/remote"
)

var loads = flag.Int("loads", 1, "number of random loads for each case of TestLargeCluster")

// The large cluster has 16 racks.
const (
	largeNodes   = 256
	nodesPerRack = 16
	gpusPerNode  = 8
)

// A gangCase is a gang and the state of the large cluster.
type gangCase struct {
	name             string
	gpus, gpusPerPod int
	// busy is the fraction of the nodes on which other jobs hold between 1 and all GPUs.
	busy float64
	// queued is set if the remaining GPUs become free only after the gang was submitted.
	queued bool
	// maxRacks limits the mean number of racks. Without a hint, the gangs span 6 to 11.
	maxRacks float64
}

// TestLargeCluster measures the mean number of racks and nodes that a gang gets among 256 nodes.
func TestLargeCluster(t *testing.T) {
	for _, c := range []gangCase{
		{name: "nearly empty", gpus: 16, gpusPerPod: 1, busy: 0.05, maxRacks: 1},
		{name: "fragmented", gpus: 16, gpusPerPod: 1, busy: 0.9, maxRacks: 1},
		{name: "larger than a rack", gpus: 160, gpusPerPod: 8, busy: 0.4, maxRacks: 3},
		{name: "queued", gpus: 16, gpusPerPod: 1, busy: 0.9, queued: true, maxRacks: 1},
	} {
		for _, o := range []remote.Options{{Hints: "place"}, {Hints: "place", Pack: true}} {
			var racks, nodes int
			for seed := range uint64(*loads) {
				alloc := c.place(t, o, seed)
				racks += domains(alloc, nodesPerRack*gpusPerNode)
				nodes += domains(alloc, gpusPerNode)
			}

			n := float64(*loads)
			t.Logf("%s, %+v: %.1f racks, %.1f nodes", c.name, o, float64(racks)/n, float64(nodes)/n)
			assert.LessOrEqual(t, float64(racks)/n, c.maxRacks, "%s, %+v", c.name, o)
		}
	}
}

// place returns the GPUs that the gang gets. Failed GPUs stand in for those of other jobs.
func (c gangCase) place(t *testing.T, o remote.Options, seed uint64) (alloc []sim.GPU) {
	r := rand.New(rand.NewPCG(seed, 0))
	config := sim.Config{Seed: seed}

	var nodes []sim.Node
	for i := range largeNodes {
		name := fmt.Sprint("n", i)
		nodes = append(nodes, sim.Node{Name: name, Location: fmt.Sprint("r", i/nodesPerRack), GPUs: gpusPerNode})

		taken := 0
		if r.Float64() < c.busy {
			taken = 1 + r.IntN(gpusPerNode)
		}
		for gpu := range gpusPerNode {
			if gpu < taken || c.queued {
				config.Changes = append(config.Changes, sim.Change{Node: name, GPU: gpu})
			}
			if gpu >= taken && c.queued {
				config.Changes = append(config.Changes, sim.Change{Node: name, GPU: gpu, At: 100 * second, Up: true})
			}
		}
	}

	var err error
	config.Cluster, err = sim.New(levels, nodes)
	require.NoError(t, err)

	j := job(1, c.gpus, second, second)
	j.GPUsPerPod = c.gpusPerPod
	run(t, config, o, func(e sim.Event) {
		if e.Type == "start" {
			alloc = append(alloc, e.GPUs...)
		}
	}, j)
	require.Len(t, alloc, c.gpus)
	return alloc
}
