package main

import (
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/emulator"
)

const (
	clusterSteps  = 30
	weights       = alphabet*16 + 3*(128*128+128)
	gradientBytes = 4 * weights
)

// A training is a run of the example on an emulated cluster, with XLA on the fake GPUs.
type training struct {
	cluster    *emulator.Cluster
	job        *harness.Job
	checkpoint string
}

// startTraining starts the example on hosts. It sets nothing of Ringo or GoMLX but the place of the plug-in.
func startTraining(t *testing.T, hosts []emulator.Host, steps int, flags ...string) *training {
	plugin := os.Getenv("PJRT_PLUGIN_LIBRARY_PATH")
	for i := range hosts {
		hosts[i].Env = append(hosts[i].Env, runMain, "GOMLX_NO_AUTO_INSTALL=1", "PJRT_PLUGIN_LIBRARY_PATH="+plugin,
			"PATH="+plugin+":"+os.Getenv("PATH"))
	}
	self, err := os.Executable()
	require.NoError(t, err)

	r := &training{cluster: emulator.New(t, hosts...), checkpoint: t.TempDir()}
	command := []string{self, "-steps", fmt.Sprint(steps), "-checkpoint", r.checkpoint, "-plot", filepath.Join(t.TempDir(), "loss.svg")}
	r.job = r.cluster.Start(t, nil, append(command, flags...)...)
	return r
}

// wait waits until all ranks have succeeded, and returns r.
func (r *training) wait(t *testing.T) *training {
	harness.RequireSuccess(t, r.job.Ranks...)
	return r
}

// weights returns the model's variables in the checkpoint.
func (r *training) weights(t *testing.T) (all []float32) {
	handler, err := checkpoint.Load(model.NewStore()).Dir(r.checkpoint).Done()
	require.NoError(t, err)

	loaded := handler.LoadedVariables()
	for _, name := range slices.Sorted(maps.Keys(loaded)) {
		ofOptimizer := strings.Contains(strings.ToLower(name), "optimizer")
		ofMetric := strings.Contains(name, "metric")
		if value := loaded[name]; value.DType() == dtypes.Float32 && !ofOptimizer && !ofMetric {
			all = append(all, tensors.MustCopyFlatData[float32](value)...)
		}
	}
	require.Len(t, all, weights, "variables: %v", slices.Sorted(maps.Keys(loaded)))
	return all
}

func (r *training) assertWeights(t *testing.T, want []float32) {
	largest := 0.0
	for i, got := range r.weights(t) {
		largest = max(largest, math.Abs(float64(got-want[i])))
	}
	t.Logf("largest difference from one process: %.2g", largest)
	assert.True(t, largest <= 1e-5, "the weights differ by %g", largest) // false for NaN
}

// assertGPUs checks the CUDA ordinal of each rank.
func (r *training) assertGPUs(t *testing.T, ordinals ...int) {
	for rank, ordinal := range ordinals {
		assert.Contains(t, r.job.Ranks[rank].Output(), fmt.Sprintf("computes with xla on cuda:%d", ordinal))
	}
}

// warnings returns the lines that the given ranks, or else all, have logged at that level.
func (r *training) warnings(ranks ...*harness.Rank) (found []string) {
	if ranks == nil {
		ranks = r.job.Ranks
	}
	for _, rank := range ranks {
		lines, _ := rank.Lines()
		for _, line := range lines {
			if strings.Contains(line, "WARN ") {
				found = append(found, line)
			}
		}
	}
	return found
}

func assertOne(t *testing.T, warnings []string, text string) {
	t.Helper()
	if assert.Len(t, warnings, 1) {
		assert.Contains(t, warnings[0], text)
	}
}

// TestGPUCluster trains on 2 hosts with 2 GPUs each. Run it with ".ci/full training".
func TestGPUCluster(t *testing.T) {
	host := emulator.DGXH100(2)
	want := startTraining(t, emulator.DGXH100(1).Times(1), clusterSteps).wait(t).weights(t)

	t.Run("healthy", func(t *testing.T) {
		r := startTraining(t, host.Times(2), clusterSteps).wait(t)
		r.assertWeights(t, want)
		r.assertGPUs(t, 0, 1, 0, 1)
		assert.Empty(t, r.warnings())

		// Both runs copy the variables at the start and at the end, so the difference is what the steps cost.
		const extraSteps = clusterSteps - 2
		short := startTraining(t, host.Times(2), clusterSteps-extraSteps).wait(t)
		for rank := range r.job.Ranks {
			c := r.cluster.Counters(t, rank).Since(short.cluster.Counters(t, rank))
			toHost, fromHost := c.Driver.BytesToHost/extraSteps, c.Driver.BytesFromHost/extraSteps
			overRDMA := c.NIC.GPUBytes / extraSteps
			t.Logf("rank %d, bytes per step: %d to the host, %d from the host, %d from the GPU over RDMA", rank, toHost, fromHost, overRDMA)

			// The smallest gradient has 512 bytes, so there is room only for the samples and some scalars.
			const scalarBytes = 128
			sampleBytes := int64(*batchSize / 4 * (window + 1) * 4)
			assert.LessOrEqual(t, toHost, int64(scalarBytes))
			assert.LessOrEqual(t, fromHost, sampleBytes+scalarBytes)
			assert.GreaterOrEqual(t, overRDMA, int64(gradientBytes/2), "each rank sums half of the gradients between the hosts")
		}
	})

	t.Run("killed and replaced rank", func(t *testing.T) {
		const victim = 3
		r := startTraining(t, host.Times(2), clusterSteps, "-kill")
		killed := r.job.Ranks[victim]
		_, err := killed.Wait(t.Context())
		require.NoError(t, err)
		require.True(t, killed.WasKilled(), killed.Output())

		env := r.cluster.Env(r.cluster.Places()[victim])
		require.NoError(t, r.job.StartWith(victim, harness.Override{Env: env}))
		r.wait(t).assertWeights(t, want)
		r.assertGPUs(t, 0, 1, 0, 1)
		assert.Contains(t, r.job.Ranks[0].Output(), "admitted joining ranks")

		for rank := range r.job.Ranks {
			assert.Zero(t, r.cluster.Counters(t, rank).Driver.FreedWhileImported, "rank %d", rank)
		}
	})

	t.Run("without GPUDirect", func(t *testing.T) {
		r := startTraining(t, host.With(emulator.GPUDirectFault(emulator.GPUDirectUnsupported)).Times(2), clusterSteps).wait(t)
		r.assertWeights(t, want)
		assertOne(t, r.warnings(), "GPUDirect")

		nic := r.cluster.Counters(t, 0).NIC
		assert.Zero(t, nic.GPUBytes)
		assert.GreaterOrEqual(t, nic.Bytes(), int64(clusterSteps*gradientBytes/2))
	})

	t.Run("fabric blocked", func(t *testing.T) {
		r := startTraining(t, host.With(emulator.FabricBlocked).Times(2), clusterSteps).wait(t)
		r.assertWeights(t, want)
		assertOne(t, r.warnings(), "tcp")
	})

	// The first host hides a GPU from XLA, whose numbers then differ from CUDA's.
	t.Run("one host without addresses", func(t *testing.T) {
		renumbered, opaque := emulator.DGXH100(3), host.With()
		renumbered.Ranks = 2
		renumbered.Env = []string{"GOMLX_BACKEND=xla:cuda,visible_devices=1;2"}
		opaque.Env = []string{"PJRT_OPAQUE=1"}

		r := startTraining(t, []emulator.Host{renumbered, opaque}, clusterSteps).wait(t)
		r.assertWeights(t, want)
		r.assertGPUs(t, 1, 2, 0, 1)
		assert.Empty(t, r.warnings(r.job.Ranks[:2]...))
		for _, rank := range r.job.Ranks[2:] {
			assertOne(t, r.warnings(rank), "gradients are copied through host memory")
		}
	})
}
