package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// TestImportedClusters checks that a Slurm and a Kubernetes description yield the same single node.
// The login node has no GPUs, the isolated one is in a smaller fabric, and taints are ignored.
func TestImportedClusters(t *testing.T) {
	const slurm = `NodeName=g CPUs=32 RealMemory=65536 Gres=gpu:a100:4
NodeName=login
NodeName=isolated Gres=gpu:2
SwitchName=r Nodes=g,login
SwitchName=other Nodes=isolated`
	const kubernetes = `items:
- metadata: {name: g, labels: {nvidia.com/gpu.product: a100, fabric.topograph.run/tier-0: r}}
  spec: {taints: [{key: sku, effect: NoSchedule}]}
  status: {allocatable: {cpu: 32, memory: 64Gi, nvidia.com/gpu: 4}}
- metadata: {name: login}`

	for _, text := range []string{slurm, kubernetes} {
		file := filepath.Join(t.TempDir(), "cluster")
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))

		var files clusterFiles
		files.network.NICGbits = 400
		c, _, err := files.load(file, false)
		require.NoError(t, err)
		assert.Equal(t, []sim.Node{{Name: "g", Location: "r", GPUs: 4, Type: "a100", CPUs: 32, MemoryGB: 64}}, c.Nodes)
		assert.InDelta(t, 50, c.Topology.Levels()[1].GBPerS, 1e-9) // 400 Gbit/s
	}
}

// TestVersionIsOptional checks that a topology is told from a description, with and without a version.
func TestVersionIsOptional(t *testing.T) {
	const levels = "levels: [{name: node, gb_per_s: 1}, {name: cluster, gb_per_s: 1}]\n"

	for _, version := range []string{"", "version: 1\n"} {
		for _, key := range []string{"slots", "gpus", "cpus"} {
			text := version + levels + "nodes: [{name: a, " + key + ": 4}]"
			file := filepath.Join(t.TempDir(), "cluster")
			require.NoError(t, os.WriteFile(file, []byte(text), 0o600))

			var files clusterFiles
			c, _, err := files.load(file, key == "cpus")
			require.NoError(t, err, text)
			assert.Equal(t, 4, c.Nodes[0].GPUs, text)
		}
	}
}

func TestChangesNameExistingJobs(t *testing.T) {
	changes := []sim.Change{{Node: "n"}, {Job: "7_1"}, {Job: "0"}}
	trace := workload.FromJobs(&sim.Job{Name: "7_1"})
	assert.EqualError(t, checkChanges(changes, trace), "change 3: the workload has no job 0")
}

// TestNetworkAssumptions checks that each assumption is printed until its flag is set.
func TestNetworkAssumptions(t *testing.T) {
	const flags = "run --cluster racks.conf --trace jobs.csv --model vgg16 "
	got := mustRun(t, strings.Fields(flags+"--gbit 400 --nics 2")...)
	assert.Contains(t, got.stderr, "assuming 2:1 uplinks of 1600 Gbit/s per rack (--oversubscription); "+
		"400 Gbit/s within each node (--node-gbit); 20 µs between nodes (--latency);")

	got = mustRun(t, strings.Fields(flags+"--oversubscription 3:2,8 --node-gbit 900 --latency 2us")...)
	assert.Contains(t, got.stderr, "assuming NICs of 10 Gbit/s (--gbit); one NIC per node (--nics); --profile")
	assert.Contains(t, got.stderr, "ignoring the last ratios of --oversubscription")
}
