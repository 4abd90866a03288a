package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/storedtest"
)

func TestStoredNetworkReport(t *testing.T) {
	report, err := readNetworkReport("internal/compare/testdata/stored/result-2.json")
	require.NoError(t, err)
	assert.Len(t, report.Results, 2)

	_, err = readNetworkReport(storedtest.TempFile(t, "newer.json", []byte(`{"results": {}, "schema_version": 3}`)))
	assert.ErrorContains(t, err, storedtest.Newer(3))
}
