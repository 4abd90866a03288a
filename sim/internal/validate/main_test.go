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

func TestMalformedReference(t *testing.T) {
	for text, want := range map[string]string{
		"id,end_s\n1,10\n":       "perjob.csv: job_id",
		"job_id,end_s\n1,soon\n": "perjob.csv: end_s of job 1",
	} {
		d := dataDir(t.TempDir())
		require.NoError(t, os.WriteFile(d.path("perjob.csv"), []byte(text), 0o600))

		_, err := d.references("perjob.csv", "end_s")
		assert.ErrorContains(t, err, want)
	}
}
