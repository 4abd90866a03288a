package testenv

import (
	"fmt"
	"os"
	"testing"
)

// homeVariables are those from which os.UserHomeDir takes its result on any platform.
var homeVariables = []string{"HOME", "USERPROFILE"}

// SetHome makes a new temporary directory the home directory until t finishes, and returns it. Like
// t.Setenv, it cannot be used in parallel tests.
func SetHome(t *testing.T) string {
	dir := t.TempDir()
	for _, name := range homeVariables {
		t.Setenv(name, dir)
	}
	return dir
}

// RunWithTempHome is m.Run with a temporary home directory, so that tests neither use nor create the
// real user key. Child processes inherit it.
func RunWithTempHome(m *testing.M) int {
	dir, err := os.MkdirTemp("", "ringo-home-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)

	for _, name := range homeVariables {
		os.Setenv(name, dir)
	}
	return m.Run()
}
