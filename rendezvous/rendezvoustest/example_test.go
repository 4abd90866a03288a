package rendezvoustest_test

import (
	"testing"

	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/rendezvous/rendezvoustest"
)

// This is the body of a test that checks the TCP store.
func ExampleRun() {
	var t *testing.T // the argument of the test function

	rendezvoustest.Run(t, startStore)
}

// startStore starts an empty store, and returns a function that opens a client of it.
func startStore(t *testing.T) func() rendezvous.Store {
	token := []byte("a secret from crypto/rand")
	server, err := rendezvous.Serve(t.Context(), "127.0.0.1:0", rendezvous.ServerConfig{Token: token})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })

	return func() rendezvous.Store {
		client, err := rendezvous.Dial(t.Context(), server.Addr(), rendezvous.ClientConfig{Token: token})
		if err != nil {
			t.Fatal(err)
		}
		return client
	}
}
