package kube

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/kubetest"
)

// With the topology gate disabled, the API server silently drops the topology constraint.
func TestDroppedTopology(t *testing.T) {
	gate := "GenericWorkload=true"
	c := withConfig(t, kubetest.Config{Gates: gate, SchedulerGates: gate})
	_, stderr, err := c.hint(job(t, "ring", 16, nil), "--for", "kubernetes", "--verify")
	assert.Error(t, err)
	assert.Contains(t, stderr, "the API server dropped PodGroup.spec.schedulingConstraints, which disables topology constraints; "+
		"start kube-apiserver and kube-scheduler with --feature-gates=TopologyAwareWorkloadScheduling=true")
}

// With gang scheduling disabled, the API server does not serve PodGroups.
func TestDroppedGang(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode")
	}

	c := withConfig(t, kubetest.Config{})
	jobSpec := job(t, "ring", 16, nil)
	_, stderr, err := c.hint(jobSpec, "--for", "podgroup", "--verify")
	assert.Error(t, err)
	assert.Contains(t, stderr, "--runtime-config=scheduling.k8s.io/v1beta1=true and --feature-gates=GenericWorkload=true")
}

// If only the API server enables gang scheduling, the scheduler places pods individually.
func TestSchedulerWithoutGangs(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode")
	}

	c := withConfig(t, kubetest.Config{Gates: gangGates})
	_, stderr, err := c.hint(job(t, "ring", 16, nil), "--for", "kubernetes", "--submit")
	assert.Error(t, err)
	assert.Contains(t, stderr, "the PodGroup has no status: gang scheduling is disabled; "+
		"start kube-scheduler with --feature-gates=GenericWorkload=true")
}

// The API server accepts a topology label that no node has, and the gang stays pending forever.
func TestUnknownLabel(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode")
	}

	c := withConfig(t, allGates)
	list, err := c.kubectl(t.Context(), "get", "nodes", "-o", "json")
	require.NoError(t, err)

	// Simulate a topology that uses another tool's labels.
	other := strings.ReplaceAll(list, accelerator, "nvidia.com/gpu.clique")
	_, stderr, err := c.hintFor(other, job(t, "ring", 16, nil), "--for", "kubernetes", "--verify")
	assert.Error(t, err)
	assert.Contains(t, stderr, "no node has the label nvidia.com/gpu.clique; "+
		"available labels: kubernetes.io/hostname, "+accelerator)
}
