package testenv

import (
	"os"
	"path/filepath"
	"testing"
)

// TempDir is like t.TempDir, but also works under Wine 8, where os.RemoveAll fails. The tests
// that .ci/windows runs must use it.
func TempDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "ringo")
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := removeTree(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// removeTree removes dir and all that it contains, using only os.Remove.
func removeTree(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}

	for _, entry := range entries {
		remove := os.Remove
		if entry.IsDir() {
			remove = removeTree
		}
		if err := remove(filepath.Join(dir, entry.Name())); err != nil {
			return err
		}
	}
	return os.Remove(dir)
}
