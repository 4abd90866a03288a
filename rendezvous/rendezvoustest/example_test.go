package rendezvoustest_test

import (
	"testing"

	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/rendezvous/rendezvoustest"
)

// This is the body of a test that checks the in-memory store.
func ExampleRun() {
	var t *testing.T // the argument of the test function

	rendezvoustest.Run(t, func(t *testing.T) func() rendezvous.Store {
		store := rendezvous.NewMemory()
		t.Cleanup(func() { store.Close() })
		return func() rendezvous.Store { return store.Client() }
	})
}
