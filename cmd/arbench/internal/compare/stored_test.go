package compare

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/resave"
	"github.com/ringo-ccl/ringo/internal/test/storedtest"
)

// Commit 923f25f2 wrote the file.
func TestStoredResult(t *testing.T) {
	stored := storedtest.Read(t, "result-2.json")
	set, err := Read(storedtest.Path("result-2.json"))
	require.NoError(t, err)
	require.Len(t, set.Runs, 1)
	storedtest.AssertWhole(t, stored, set.Runs[0])

	newer := storedtest.Edit(t, stored, `"schema_version": 2,`, `"schema_version": 3, "errors": 0,`)
	_, err = Read(storedtest.TempFile(t, "newer.json", newer))
	assert.ErrorContains(t, err, storedtest.Newer(3))
}

func TestResavedResult(t *testing.T) {
	resave.Check(t, string(storedtest.Read(t, "result-2.json")), func(text []byte) (any, error) {
		set, err := Read(storedtest.TempFile(t, "result.json", text))
		if err != nil {
			return nil, err
		}
		return set.Runs, nil
	})
}
