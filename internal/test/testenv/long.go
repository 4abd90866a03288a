package testenv

import "testing"

// Long skips t in -short mode, which "make test" uses. It is for slow tests that rarely break.
func Long(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("skipping slow test in -short mode")
	}
}
