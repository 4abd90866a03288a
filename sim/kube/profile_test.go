package kube

import (
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/kubernetes/pkg/scheduler/apis/config"
	"k8s.io/kubernetes/pkg/scheduler/apis/config/scheme"

	"github.com/ringo-ccl/ringo/sim/remote"
)

// TestProfileMatchesDeployment checks that the simulated and deployed ringsched profiles have the
// same plugins and arguments.
func TestProfileMatchesDeployment(t *testing.T) {
	text, err := os.ReadFile("../../deploy/ringsched/config.yaml")
	require.NoError(t, err)
	decoded, err := runtime.Decode(scheme.Codecs.UniversalDecoder(), text)
	require.NoError(t, err)
	deployed := decoded.(*config.KubeSchedulerConfiguration).Profiles[0]

	simulated, _, err := configure(remote.Options{Ringsched: true}, 1)
	require.NoError(t, err)
	assert.ElementsMatch(t, deployed.PluginConfig, simulated.PluginConfig)

	for _, set := range []struct{ deployed, simulated config.PluginSet }{
		{deployed.Plugins.PlacementGenerate, simulated.Plugins.PlacementGenerate},
		{deployed.Plugins.PlacementScore, simulated.Plugins.PlacementScore},
		{deployed.Plugins.Bind, simulated.Plugins.Bind},
	} {
		for i, want := range set.deployed.Enabled {
			got := set.simulated.Enabled[i]
			assert.Equal(t, want.Name, got.Name)
			if want.Weight > 0 {
				assert.Equal(t, want.Weight*scoreBase*scoreBase, got.Weight, "weights should be scaled for the tie breakers")
			}
		}
		assert.Equal(t, set.deployed.Disabled, set.simulated.Disabled)
	}
}
