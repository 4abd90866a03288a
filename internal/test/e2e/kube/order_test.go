package kube

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	v1 "k8s.io/api/core/v1"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/placement"
)

// TestRingCrossings counts the domain boundaries that a ring of 48 ranks crosses in rank order and
// in topology order. kube-scheduler is not rank-aware.
func TestRingCrossings(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode")
	}

	c := withConfig(t, allGates)
	seed := testenv.Rand(t).Uint64()
	for _, scheduler := range []string{"pod by pod", "podgroup"} {
		others := rand.New(rand.NewPCG(seed, 0)) // the same load for both schedulers
		for n := range nodes {
			if n%3 == 0 { // fragment the free GPUs
				c.occupy(n, 1+others.IntN(3))
			}
		}

		jobSpec := job(t, "ring", 48, nil)
		if scheduler == "pod by pod" {
			// Remove the pods' reference to their group.
			text, stderr, err := c.hint(jobSpec, "--for", "podgroup")
			require.NoError(t, err, stderr)
			const group = "schedulingGroup:\n        podGroupName: ring"
			require.Contains(t, text, group)
			c.create(strings.Replace(text, group, "terminationGracePeriodSeconds: 0", 1))
		} else {
			c.submit(jobSpec, scheduler)
		}

		topology, ranks := placementOf(t, c.placed("ring", 48))
		order := placement.Order(topology, ranks)
		before := topology.Crossings(ranks, nil)
		after := topology.Crossings(ranks, order)
		t.Logf("%s: node, accelerator, rack and block crossings: %v in rank order, %v in topology order",
			scheduler, before[:4], after[:4])
		for level := range before {
			assert.LessOrEqual(t, after[level], before[level])
		}
		c.clear()
	}
}

// placementOf returns the cluster's topology and the placement of a job's pods.
func placementOf(t *testing.T, pods []v1.Pod) (*placement.Topology, placement.Placement) {
	var list []placement.Node
	for i := range nodes {
		location := fmt.Sprintf("s%d/l%d/a%d", i/blockNodes, i/rackNodes, i/acceleratorNodes)
		list = append(list, placement.Node{Name: fmt.Sprintf("n%02d", i), Location: location, Slots: gpusPerNode})
	}
	var levels []placement.Level
	for _, name := range []string{"node", "accelerator", "rack", "block", "cluster"} {
		levels = append(levels, placement.Level{Name: name, GBPerS: 1})
	}
	topology, err := placement.NewTopology(levels, list)
	require.NoError(t, err)

	ranks := make(placement.Placement, len(pods))
	for _, p := range pods {
		rank, err := strconv.Atoi(p.Labels["batch.kubernetes.io/job-completion-index"])
		require.NoError(t, err)
		_, err = fmt.Sscanf(p.Spec.NodeName, "n%d", &ranks[rank])
		require.NoError(t, err)
	}
	return topology, ranks
}
