package observe_test

import (
	"bytes"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/resave"
	"github.com/ringo-ccl/ringo/internal/test/storedtest"
	"github.com/ringo-ccl/ringo/observe"
)

// Commit a4e6b191 wrote the files, which state no version.
func TestStoredRecords(t *testing.T) {
	for _, name := range []string{"dump-1.ringo.json", "trace-1.ringo.json"} {
		lines := slices.Collect(bytes.Lines(storedtest.Read(t, name)))
		records, err := observe.Load(storedtest.Path(name))
		require.NoError(t, err)
		require.Len(t, records, len(lines))

		for i, line := range lines {
			storedtest.AssertWhole(t, line, records[i])
		}
	}
}

// The encoding of spans is opaque, so only their values show that it still has the same meaning.
func TestStoredSpans(t *testing.T) {
	records, err := observe.Load(storedtest.Path("dump-1.ringo.json"))
	require.NoError(t, err)

	want := observe.Spans{
		{Seq: 1, Stage: observe.Sending, Peer: 1, Index: 0, Bytes: 131072, Start: 1799180402024615226, End: 1799180402024835617},
		{Seq: 1, Stage: observe.Receiving, Peer: 1, Index: 0, Bytes: 131072, Start: 1799180402024608666, End: 1799180402024847675},
	}
	assert.Equal(t, want, records[0].Spans[:len(want)])
}

func TestRecordVersion(t *testing.T) {
	records, err := observe.Load(storedtest.Path("trace-1.ringo.json"))
	require.NoError(t, err)
	var current bytes.Buffer
	require.NoError(t, observe.Write(&current, records...))

	reread, err := observe.Read(bytes.NewReader(current.Bytes()))
	require.NoError(t, err)
	assert.Equal(t, records, reread)

	newer := storedtest.Edit(t, current.Bytes(), `{"version":1,`, `{"version":2,`)
	for name, text := range map[string][]byte{
		"same layout":    newer,
		"other encoding": storedtest.Edit(t, newer, `"spans":"`, `"spans":"?`),
		"concatenated":   slices.Concat(current.Bytes(), newer),
	} {
		_, err := observe.Read(bytes.NewReader(text))
		assert.ErrorContains(t, err, storedtest.Newer(2), name)
	}
}

func TestResavedRecords(t *testing.T) {
	resave.Check(t, string(storedtest.Read(t, "dump-1.ringo.json")), func(text []byte) ([]*observe.Record, error) {
		return observe.Read(bytes.NewReader(text))
	})
}
