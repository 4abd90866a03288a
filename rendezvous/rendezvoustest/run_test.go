package rendezvoustest_test

import (
	"testing"

	"github.com/ringo-ccl/ringo/rendezvous/rendezvoustest"
)

// TestExample runs ExampleRun's store, which shows that the public API suffices for the suite.
func TestExample(t *testing.T) {
	rendezvoustest.Run(t, startStore)
}
