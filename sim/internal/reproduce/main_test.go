package main

import (
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestEmptyCSV(t *testing.T) {
	d := dataDir(t.TempDir())
	require.NoError(t, os.WriteFile(d.path("perjob.csv"), nil, 0o600))

	_, err := d.rows("perjob.csv")
	assert.ErrorContains(t, err, "perjob.csv is empty")
}
