package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHintNotes(t *testing.T) {
	_, topology := hintFiles(t)
	script := filepath.Join(t.TempDir(), "job.sh")
	require.NoError(t, os.WriteFile(script, []byte("#!/bin/sh\n#SBATCH -N2 -n4\n"), 0o600))

	for _, test := range []struct {
		fields, flags string
		notes         []string
	}{
		{
			fields: `"remaining_s": 60, "multi_node_nvlink": true`,
			flags:  "--kubectl k",
			notes: []string{
				"ignoring --kubectl", "to predict all times and waits", `ignoring "multi_node_nvlink"`, "assuming 1 rank per node",
			},
		},
		{
			fields: `"bytes": 1e8, "step_s": 1, "remaining_s": 60`,
			flags:  "--gbit 25",
			notes:  []string{"a cluster load of 0.8", "no overlap"},
		},
		{
			fields: `"bytes": 1e8, "cluster_load": 0.5`,
			flags:  "--score n1,n2 --nodes n1 --for openmpi --gbit 25",
			notes:  []string{"ignoring --nodes", "ignoring --for", `ignoring "cluster_load"`, "nothing but communicate"},
		},
		{
			fields: `"step_s": 1`,
			flags:  "--gbit 25",
			notes:  []string{"only latency matters"},
		},
		{
			fields: `"bytes": 1e8`,
			flags:  "--script " + script,
			notes:  []string{"the hint is for 2 ranks, but the script seems to have 4"},
		},
	} {
		job := filepath.Join(t.TempDir(), "job.json")
		require.NoError(t, os.WriteFile(job, []byte(`{"version": 1, "ranks": 2, `+test.fields+"}"), 0o600))
		args := append([]string{"hint", "--job", job, "--topology", topology}, strings.Fields(test.flags)...)

		var stderr strings.Builder
		root := newRoot(args)
		root.SetArgs(args)
		root.SetOut(io.Discard)
		root.SetErr(&stderr)
		require.NoError(t, root.Execute(), test.flags)
		for _, note := range test.notes {
			assert.Contains(t, stderr.String(), note, test.flags)
		}
	}
}
