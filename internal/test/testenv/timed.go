package testenv

import (
	"os"
	"testing"
	"time"
)

// HangTimeout is the real time after which a test stops waiting for an event and fails. It is far
// longer than a busy machine needs, so that it only ends hung tests.
const HangTimeout = 2 * time.Minute

// Timed reports whether RINGO_TEST_TIMED is 1, which promises an idle machine. Only then may a result
// depend on how fast the machine is.
func Timed() bool {
	return os.Getenv("RINGO_TEST_TIMED") == "1"
}

// NeedTimed skips t unless [Timed].
func NeedTimed(t testing.TB) {
	t.Helper()
	if !Timed() {
		t.Skip("depends on real time; set RINGO_TEST_TIMED=1 on an idle machine")
	}
}

// TimeLimit returns limit if [Timed], and otherwise at least [HangTimeout]. Use it for every upper
// bound on real time.
func TimeLimit(limit time.Duration) time.Duration {
	if Timed() {
		return limit
	}
	return max(limit, HangTimeout)
}
