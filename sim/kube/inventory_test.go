package kube_test

import (
	"encoding/json"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	helpers "k8s.io/component-helpers/resource"

	"github.com/ringo-ccl/ringo/placement/inventory"
)

// Package inventory adds up a pod's requests itself, so that its users need not link Kubernetes.
func TestInventoryMatchesPodRequests(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 0))
	for range 1000 {
		pod := randomPod(r)
		text, err := json.Marshal(pod)
		require.NoError(t, err)
		var parsed inventory.Pod
		require.NoError(t, json.Unmarshal(text, &parsed))

		got := parsed.Spec.Requests()
		requests := helpers.PodRequests(pod, helpers.PodResourcesOptions{})
		for _, name := range podResources {
			quantity := requests[name]
			want := quantity.AsApproximateFloat64()
			require.InDelta(t, want, got[string(name)], 1e-12*want, "%s of %s", name, text)
		}
	}
}

var podResources = []v1.ResourceName{v1.ResourceCPU, v1.ResourceMemory, "nvidia.com/gpu"}

// randomPod returns a pod that may have init containers, sidecars, overhead and requests of its own.
func randomPod(r *rand.Rand) *v1.Pod {
	container := func() v1.Container {
		return v1.Container{Resources: v1.ResourceRequirements{Requests: randomAmounts(r, podResources...)}}
	}

	var spec v1.PodSpec
	for range 1 + r.IntN(3) {
		spec.Containers = append(spec.Containers, container())
	}
	for range r.IntN(5) {
		c := container()
		if r.IntN(2) == 0 {
			c.RestartPolicy = new(v1.ContainerRestartPolicyAlways)
		}
		spec.InitContainers = append(spec.InitContainers, c)
	}

	spec.Overhead = randomAmounts(r, v1.ResourceCPU, v1.ResourceMemory)
	spec.Resources = &v1.ResourceRequirements{Requests: randomAmounts(r, v1.ResourceCPU, v1.ResourceMemory)}
	return &v1.Pod{Spec: spec}
}

// randomAmounts returns amounts, in all notations, of about half of the named resources.
func randomAmounts(r *rand.Rand, names ...v1.ResourceName) v1.ResourceList {
	quantities := []string{"0", "250m", "1", "8", "3k", "12e6", "5M", "2G", "7Ki", "512Mi", "16Gi"}
	amounts := v1.ResourceList{}
	for _, name := range names {
		if r.IntN(2) == 0 {
			amounts[name] = resource.MustParse(quantities[r.IntN(len(quantities))])
		}
	}
	return amounts
}
