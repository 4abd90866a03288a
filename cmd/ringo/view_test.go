package main

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestViewExportsDump(t *testing.T) {
	dir := filepath.Dir(writeDump(t))
	r := ringo(t, "view", dir, "--export", "-")
	require.Zero(t, r.Status, r.Stderr)
	assert.Contains(t, r.Stdout, "<html")
	assert.Contains(t, r.Stdout, `"job/1"`, "the resource with the timeline of the job")
}

func TestOutputsKeepInputs(t *testing.T) {
	binary.CheckKeepsInput(t, writeDump(t),
		"view IN --export OUT",
		"view DIR --export IN",
		"status DIR --dump OUT",
		"status IN --perfetto OUT",
		"doctor --full --nccl-tests IN -J OUT",
		"doctor --full --nccl-tests IN --plot OUT")
}
