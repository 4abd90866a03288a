package rendezvous_test

import (
	"context"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// This example starts a server and connects to it. The condition lets only the first write succeed.
func ExampleServe() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	token := []byte("a secret from crypto/rand")

	server, err := rendezvous.Serve(ctx, "127.0.0.1:0", rendezvous.ServerConfig{Token: token})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer server.Close()

	store, err := rendezvous.Dial(ctx, server.Addr(), rendezvous.ClientConfig{Token: token})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer store.Close()

	absent := []rendezvous.Cond{{Key: "color", Revision: 0}}
	store.Txn(ctx, absent, rendezvous.Put("color", []byte("red"), 0))
	store.Txn(ctx, absent, rendezvous.Put("color", []byte("blue"), 0))

	stored, err := store.Get(ctx, "color")
	fmt.Printf("%s %v\n", stored.Value, err)
	// Output: red <nil>
}
