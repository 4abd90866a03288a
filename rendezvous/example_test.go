package rendezvous_test

import (
	"context"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// This example reads the variables set by torchrun. A real program passes os.Getenv.
func ExampleFromEnv() {
	environment := map[string]string{
		"RANK":             "3",
		"WORLD_SIZE":       "8",
		"LOCAL_RANK":       "1",
		"LOCAL_WORLD_SIZE": "2",
		"MASTER_ADDR":      "node-0",
		"MASTER_PORT":      "29500",
	}
	getenv := func(name string) string { return environment[name] }

	launch, found, err := rendezvous.FromEnv(getenv)
	fmt.Println(found, err)
	fmt.Println(launch.Launcher, launch.Rank, "of", launch.WorldSize, "with store", launch.Store)
	// Output:
	// true <nil>
	// torchrun 3 of 8 with store tcp://node-0:29500
}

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
