package testenv

import (
	"os"
	"path/filepath"
	"testing"
)

// FlatTempDir is like t.TempDir for a directory without subdirectories. It also works under Wine 8, which
// lacks a system call of os.RemoveAll.
func FlatTempDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "ringo")
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		files, _ := os.ReadDir(dir) // removing dir reports any file that is left
		for _, file := range files {
			_ = os.Remove(filepath.Join(dir, file.Name()))
		}
		if err := os.Remove(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}
