package bench

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func hello(w io.Writer) error {
	_, err := io.WriteString(w, "hello\n")
	return err
}

func TestOutFileAppearsWhenFinished(t *testing.T) {
	path := filepath.Join(t.TempDir(), "out.json")
	out, err := CreateOutFile(path)
	require.NoError(t, err)
	if left, _ := os.ReadDir(filepath.Dir(path)); len(left) != 0 {
		t.Errorf("directory is not empty before Finish: %v", left)
	}
	require.NoError(t, out.Finish(hello))
	if got, err := os.ReadFile(path); string(got) != "hello\n" {
		t.Errorf("read %q, %v", got, err)
	}
}

func TestOutFileFailureLeavesNothing(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "out.csv")
	out, err := CreateOutFile(path)
	require.NoError(t, err)
	cause := errors.New("no")
	if err := out.Finish(func(io.Writer) error { return cause }); !errors.Is(err, cause) || !strings.Contains(err.Error(), path) {
		t.Errorf("Finish: %v", err)
	}
	if left, _ := os.ReadDir(dir); len(left) != 0 {
		t.Errorf("left behind: %v", left)
	}
}

func TestOutFileFailsEarly(t *testing.T) {
	for _, path := range []string{t.TempDir(), filepath.Join(t.TempDir(), "missing", "out.json")} {
		_, err := CreateOutFile(path)
		assert.ErrorContains(t, err, path)
	}
}

func TestOutFileFullDisk(t *testing.T) {
	if _, err := os.Stat("/dev/full"); err != nil {
		t.Skip("no /dev/full here")
	}
	out, err := CreateOutFile("/dev/full")
	require.NoError(t, err)
	assert.ErrorContains(t, out.Finish(hello), "/dev/full", "want an error for a full disk")
}
