package testenv

import (
	"os"
	"strings"
	"testing"
)

// Need skips t if probe returns an error. If RINGO_TEST_REQUIRE lists capability, it fails t instead.
func Need(t testing.TB, capability string, probe func() error) {
	t.Helper()
	err := probe()
	if err == nil {
		return
	}
	if Required(capability) {
		t.Fatalf("%s is required by RINGO_TEST_REQUIRE: %v", capability, err)
	} else { // Fatalf returns in the fake testing.TB of TestNeed
		t.Skipf("needs %s: %v", capability, err)
	}
}

// Required reports whether RINGO_TEST_REQUIRE lists capability.
func Required(capability string) bool {
	for name := range strings.SplitSeq(os.Getenv("RINGO_TEST_REQUIRE"), ",") {
		if strings.TrimSpace(name) == capability {
			return true
		}
	}
	return false
}
