package testenv

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
)

// Need skips t if probe returns an error. It fails t instead if RINGO_TEST_REQUIRE lists capability, or
// lists "all" and does not exempt it with "-capability".
func Need(t testing.TB, capability string, probe func() error) {
	t.Helper()
	err := probe()
	if err == nil {
		return
	}

	requiredByAll := listed("all") && !listed("-"+capability)
	if listed(capability) || requiredByAll {
		t.Fatalf("%s is required by RINGO_TEST_REQUIRE: %v", capability, err)
	} else { // Fatalf returns in the fake testing.TB of TestNeed
		t.Skipf("needs %s: %v", capability, err)
	}
}

// Missing is [Need] for a test that has already found capability to be missing. It ends t.
func Missing(t testing.TB, capability string, reason any) {
	t.Helper()
	Need(t, capability, func() error { return fmt.Errorf("%v", reason) })
}

// Required reports whether RINGO_TEST_REQUIRE lists capability by name. It enables tests that have no
// probe, such as those that take a link down and must run only in a virtual machine.
func Required(capability string) bool {
	return listed(capability)
}

// listed reports whether RINGO_TEST_REQUIRE has the given element.
func listed(element string) bool {
	list := strings.ReplaceAll(os.Getenv("RINGO_TEST_REQUIRE"), " ", "")
	return slices.Contains(strings.Split(list, ","), element)
}
