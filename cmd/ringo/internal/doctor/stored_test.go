package doctor

import (
	"bytes"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/resave"
	"github.com/ringo-ccl/ringo/internal/test/storedtest"
)

// Commit 36e4993f wrote the file.
func TestStoredReport(t *testing.T) {
	stored := storedtest.Read(t, "report-2.json")
	r, err := Load(bytes.NewReader(stored))
	require.NoError(t, err)
	storedtest.AssertWhole(t, stored, r)

	newer := storedtest.Edit(t, stored, `"ringo-doctor/2",`, `"ringo-doctor/3", "ranks": 2,`)
	_, err = Load(bytes.NewReader(newer))
	assert.ErrorContains(t, err, storedtest.Newer(3))
}

// The stored report lacks the key "inspected". The findings must still cover a rank that did not finish.
func TestStoredReportOfCrashedRank(t *testing.T) {
	text := storedtest.Read(t, "report-2.json")
	text = bytes.Replace(text, []byte(`"done": true`), []byte(`"done": false`), 1)
	text = bytes.Replace(text, []byte(`"ringo": "0.1.0"`), []byte(`"ringo": "0.0.9"`), 1)

	r, err := Load(bytes.NewReader(text))
	require.NoError(t, err)
	isMismatch := func(f Finding) bool { return f.Cause == versionMismatch }
	assert.True(t, slices.ContainsFunc(r.Findings, isMismatch), "%+v", r.Findings)
}

func TestResavedReport(t *testing.T) {
	resave.Check(t, string(storedtest.Read(t, "report-2.json")), func(text []byte) (*Report, error) {
		return Load(bytes.NewReader(text))
	})
}
