package view

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/storedtest"
)

// Commit a4e6b191 wrote the file, which states no version.
func TestStoredVersus(t *testing.T) {
	var v Viewer
	require.NoError(t, v.Open(storedtest.Path("vs-1.json")))

	const job = ", 2 ranks, tcp, unregistered, unchanged, single"
	want := map[string]map[int]float64{
		"Ringo" + job:       {1 << 10: 57.166000000000004, 64 << 10: 124.04650000000001},
		"forced ring" + job: {1 << 10: 130.2005, 64 << 10: 146.4495},
	}

	got := map[string]map[int]float64{}
	for _, s := range v.allSources()[0].Results.Series {
		assert.Equal(t, "allreduce", s.Collective)
		got[s.Label] = map[int]float64{}
		for _, p := range s.Points {
			got[s.Label][p.Size] = p.Time
			assert.Equal(t, p.AlgBW, p.BusBW, "the factor for two ranks is 1")
		}
	}
	assert.Equal(t, want, got)
}

func TestNewerFiles(t *testing.T) {
	trace := encode(t, ringTrace(2, 1, resource{}))
	for _, test := range []struct {
		text    []byte
		version int
	}{
		{storedtest.Edit(t, trace, `"version":1`, `"version":2`), 2},
		{storedtest.Edit(t, storedtest.Read(t, "vs-1.json"), `"measured"`, `"version": 2, "measured"`), 2},
		{[]byte(`{"schema_version": 3, "results": {}}`), 3},
	} {
		path := storedtest.TempFile(t, "newer.json", test.text)
		err := new(Viewer).Open(path)
		require.ErrorContains(t, err, storedtest.Newer(test.version))
		assert.NotContains(t, err.Error(), "neither")
	}
}
