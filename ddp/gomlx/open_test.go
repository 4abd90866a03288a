package gomlx

import (
	"os"
	"strings"
	"testing"

	"github.com/gomlx/compute"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Only a missing CUDA plug-in may lead to another one. After any other error, that backend would use all GPUs.
func TestOpenPreferringCUDAOnGPUOrCPU(t *testing.T) {
	config := os.Getenv(compute.ConfigEnvVar)
	if !strings.HasPrefix(config, "xla:") {
		t.Skip("needs a plug-in of XLA; run .ci/full training")
	}
	t.Setenv(compute.ConfigEnvVar, "xla")

	backend, err := openPreferringCUDA(",unknown=1")
	if strings.HasPrefix(config, "xla:cuda") {
		assert.ErrorContains(t, err, "unknown plugin options")
		return
	}

	require.NoError(t, err)
	defer backend.Finalize()
	assert.False(t, isCUDA(backend))
}
