package kube

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The API server accepts the files in deploy/kubernetes and the rendered manifests.
func TestManifests(t *testing.T) {
	const deploy = "../../../../deploy/"

	c := withConfig(t, allGates)
	files, err := filepath.Glob(deploy + "kubernetes/*.yaml")
	require.NoError(t, err)
	require.NotEmpty(t, files)

	for _, f := range files {
		out, err := c.kubectl(t.Context(), "create", "--dry-run=server", "--validate=strict", "-f", f)
		assert.NoError(t, err, "%s: %s", f, out)
	}

	example := jobFiles{description: deploy + "job.json", manifest: deploy + "kubernetes/job.yaml"}
	_, stderr, err := c.hint(example, "--for", "podgroup", "--verify")
	assert.NoError(t, err, stderr)
}
