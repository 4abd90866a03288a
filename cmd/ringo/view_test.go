package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestViewExportsDump(t *testing.T) {
	r := ringo(t, "view", writeDump(t), "--export", "-")
	require.Zero(t, r.Status, r.Stderr)
	assert.Contains(t, r.Stdout, "<html")
	assert.Contains(t, r.Stdout, "rank0.ringo.json")
}
