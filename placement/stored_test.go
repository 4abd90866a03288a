package placement_test

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/resave"
	"github.com/ringo-ccl/ringo/internal/test/storedtest"
	"github.com/ringo-ccl/ringo/placement"
)

// The files in testdata/stored are Ringo's own output in version 1 of each format. They must stay readable.

func parseTopology(text []byte) (*placement.Topology, error) {
	topology := new(placement.Topology)
	err := json.Unmarshal(text, topology)
	return topology, err
}

func TestStoredJob(t *testing.T) {
	for _, name := range []string{"job-1.json", "measured-job-1.json"} {
		stored := storedtest.Read(t, name)
		checkStored(t, placement.ParseJob, stored, stored)
	}
}

func TestStoredHint(t *testing.T) {
	stored := storedtest.Read(t, "hint-1.json")
	current := storedtest.Edit(t, stored, `"room"`, `"capacity"`)
	checkStored(t, placement.ParseHint, stored, current)
}

func TestStoredTopology(t *testing.T) {
	stored := storedtest.Read(t, "topology-1.json")
	current := storedtest.Edit(t, stored, `"place"`, `"location"`)
	current = storedtest.Edit(t, current, `"cards"`, `"nics"`)
	checkStored(t, parseTopology, stored, current)
}

// checkStored checks how parse treats a file, with its own version, with none and with a newer one. current is
// the same file with today's names for its keys.
func checkStored[T any](t *testing.T, parse func([]byte) (T, error), stored, current []byte) {
	unversioned := storedtest.Edit(t, stored, `"version": 1,`, "")
	for _, text := range [][]byte{stored, current, unversioned} {
		loaded, err := parse(text)
		require.NoError(t, err)
		storedtest.AssertWhole(t, current, loaded)
	}

	_, err := parse(storedtest.Edit(t, stored, `"version": 1,`, `"levels": 3, "version": 2,`))
	assert.ErrorContains(t, err, storedtest.Newer(2))

	_, err = parse(storedtest.Edit(t, stored, `"version": 1,`, `"version": -1,`))
	assert.ErrorContains(t, err, "has version -1")
}

func TestResavedJobAndHint(t *testing.T) {
	resave.Check(t, string(storedtest.Read(t, "job-1.json")), placement.ParseJob)
	resave.Check(t, string(storedtest.Read(t, "hint-1.json")), placement.ParseHint)

	_, err := placement.ParseJob([]byte("\uFEFF" + `{"version": 2}`))
	assert.ErrorContains(t, err, storedtest.Newer(2))
}
