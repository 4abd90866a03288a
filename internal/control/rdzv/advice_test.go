package rdzv

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestAdviceFitsLauncher has a second rank 0 on the host of the first, and one on another host.
func TestAdviceFitsLauncher(t *testing.T) {
	wants := map[string]struct{ sameHost, otherHost string }{
		"ringo":      {"its own RINGO_RANK", "its own RINGO_RANK"},
		"slurm":      {"srun", "a node of the step"},
		"openmpi":    {"mpirun", "mpirun's host"},
		"mpich":      {"mpirun", "mpirun's host"},
		"torchrun":   {"--master-port", "--node-rank"},
		"kubernetes": {"RINGO_SERVICE", "JOB_NAME"},
	}
	for _, store := range embeddedStores(t) {
		first, err := Open(t.Context(), launch(store, "a", 0), nil)
		require.NoError(t, err)

		for name, want := range wants {
			second := launch(store, "a", 0)
			second.Launcher = name
			_, sameHost := openFailFast(t.Context(), second)
			otherHost := newOpener(second, nil).wrongHostError("192.0.2.1", "1", "rank 0 serves a store there")

			require.ErrorContains(t, sameHost, want.sameHost)
			require.ErrorContains(t, otherHost, want.otherHost)
			if name != "ringo" {
				assert.NotContains(t, sameHost.Error()+otherHost.Error(), "RINGO_RANK", "it would contradict %s", name)
			}
		}
		assert.NoError(t, first.Close())
	}
}

// TestAdviceForOverriddenRank has two ranks 0 of one launcher, of which one has its rank from RINGO_RANK.
func TestAdviceForOverriddenRank(t *testing.T) {
	assert.ErrorContains(t, &InUseError{Job: "openmpi 1"}, "unset RINGO_RANK")
	assert.ErrorContains(t, &InUseError{LocalJob: "openmpi 1"}, "unset RINGO_RANK")
	assert.NotContains(t, (&InUseError{Job: "openmpi 1", LocalJob: "openmpi 2"}).Error(), "RINGO_RANK")
}
