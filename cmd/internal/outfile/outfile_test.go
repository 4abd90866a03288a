package outfile

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func hello(w io.Writer) error {
	_, err := io.WriteString(w, "hello\n")
	return err
}

func assertEmptyDir(t *testing.T, dir string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	assert.Empty(t, entries)
}

func TestFileAppearsWhenFinished(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "out.json")
	out, err := Create(path)
	require.NoError(t, err)
	assertEmptyDir(t, dir)

	require.NoError(t, out.Finish(hello))
	got, err := os.ReadFile(path)
	require.NoError(t, err)
	assert.Equal(t, "hello\n", string(got))
}

func TestFileFailureLeavesNothing(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "out.csv")
	out, err := Create(path)
	require.NoError(t, err)

	cause := errors.New("no")
	err = out.Finish(func(io.Writer) error { return cause })
	assert.ErrorIs(t, err, cause)
	assert.ErrorContains(t, err, path)
	assertEmptyDir(t, dir)
}

func TestFileFailsEarly(t *testing.T) {
	for _, path := range []string{t.TempDir(), filepath.Join(t.TempDir(), "missing", "out.json")} {
		_, err := Create(path)
		assert.ErrorContains(t, err, path)
	}
}

func TestFileFullDisk(t *testing.T) {
	if _, err := os.Stat("/dev/full"); err != nil {
		testenv.Missing(t, "/dev/full", err)
	}
	out, err := Create("/dev/full")
	require.NoError(t, err)
	assert.ErrorContains(t, out.Finish(hello), "/dev/full", "want an error for a full disk")
}
