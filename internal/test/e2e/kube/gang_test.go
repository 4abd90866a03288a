package kube

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/ringo-ccl/ringo/internal/test/kubetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

var allGates = kubetest.Config{Gates: gangGates, SchedulerGates: gangGates}

func TestGangInOneDomain(t *testing.T) {
	c := withConfig(t, allGates)
	_, stderr, err := c.hint(job(t, "ring", 16, nil), "--for", "kubernetes", "--submit")
	require.NoError(t, err, stderr)
	assert.Len(t, domains(c.placed("ring", 16), acceleratorNodes), 1)
	assert.Contains(t, stderr, "placed: all ranks are in one accelerator, as the hint prefers")
}

// No pod of a gang is scheduled until all of them fit.
func TestAllOrNothing(t *testing.T) {
	c := withConfig(t, allGates)
	others := c.fragment()

	c.submit(job(t, "ring", 16, requiring("accelerator")), "podgroup")
	assert.Equal(t, metav1.ConditionFalse, c.scheduledStatus("ring"))
	assert.Empty(t, nodeNames(c.created("ring", 16)))

	c.release(others[5])
	assert.Equal(t, []int{5}, domains(c.placed("ring", 16), acceleratorNodes))
}

// Two jobs of 80 ranks deadlock on 128 GPUs if their pods are scheduled individually. As gangs,
// they run one after the other.
func TestTwoLargeJobs(t *testing.T) {
	c := withConfig(t, allGates)
	names := []string{"first", "second"}

	// Individual pods, created alternately.
	for range 80 {
		for _, name := range names {
			c.createUngroupedPod(name)
		}
	}

	// The jobs share the 128 GPUs about evenly, so each gets at least half of its pods, but not all.
	scheduled := 0
	for _, name := range names {
		pods := c.pods(name, func(pods []v1.Pod) bool { return len(nodeNames(pods)) >= 40 })
		scheduled += len(nodeNames(pods))
		assert.Less(t, len(nodeNames(pods)), 80, "%s must be only partially scheduled", name)
	}
	assert.LessOrEqual(t, scheduled, nodes*gpusPerNode)
	c.clear()

	// Gangs.
	for _, name := range names {
		c.submit(job(t, name, 80, nil), "podgroup")
		c.scheduledStatus(name) // waits for the decision, so that "first" gets the GPUs
	}
	c.placed("first", 80)
	assert.Empty(t, nodeNames(c.created("second", 80)))

	c.remove("first")
	c.placed("second", 80)
}

// kube-scheduler has no soft topology constraints, so the gang is confined to the innermost level with room.
func TestInnermostLevelWithRoom(t *testing.T) {
	c := withConfig(t, allGates)
	c.fragment()

	_, stderr, err := c.hint(job(t, "ring", 16, nil), "--for", "kubernetes", "--submit")
	require.NoError(t, err, stderr)

	pods := c.placed("ring", 16)
	assert.Len(t, domains(pods, rackNodes), 1, "one rack")
	assert.Greater(t, len(domains(pods, acceleratorNodes)), 1)
	assert.Contains(t, stderr, "constrained to one rack")
	assert.Contains(t, stderr, "placed: the hint prefers one accelerator, but the ranks span the rack")
}

// While jobs start and finish, each gang is either pending or within one domain of its required
// level.
func TestChurn(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode")
	}
	c := withConfig(t, allGates)
	r := testenv.Rand(t)

	levels := map[int]string{acceleratorNodes: "accelerator", rackNodes: "rack", blockNodes: "block"}
	sizes := []int{acceleratorNodes, rackNodes, blockNodes}
	type gang struct {
		name        string
		ranks, size int // size is the number of nodes per required domain
	}

	var all []gang
	checked := 0 // placements; a gang counts once in each round in which it runs
	for i := range 60 {
		g := gang{name: fmt.Sprint("gang", i), ranks: 2 + r.IntN(39), size: sizes[r.IntN(len(sizes))]}
		g.ranks = min(g.ranks, g.size*gpusPerNode)
		c.submit(job(t, g.name, g.ranks, requiring(levels[g.size])), "podgroup")
		c.scheduledStatus(g.name) // waits for the decision, which may go either way

		all = append(all, g)
		if len(all) > 5 { // finish the oldest job
			c.remove(all[0].name)
			all = all[1:]
		}

		for _, g := range all {
			if len(nodeNames(c.current(g.name))) == 0 { // pending
				continue
			}
			pods := c.placed(g.name, g.ranks) // binding is not atomic
			assert.Len(t, domains(pods, g.size), 1, "%+v", g)
			checked++
		}
	}
	assert.Greater(t, checked, 30) // the test proves nothing if the gangs stay pending
}
