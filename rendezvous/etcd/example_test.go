package etcd_test

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/rendezvous/etcd"
)

// A program that does not use RINGO_STORE connects to the cluster itself, and passes the store as
// allreduce.Config.Store. This one lists the job's keys instead.
func ExampleDial() {
	ctx := context.Background()
	store, err := etcd.Dial(ctx, etcd.Config{
		Endpoints: []string{"etcd1:2379", "etcd2:2379", "etcd3:2379"},
		Prefix:    "/ringo/run17/",
	})
	if err != nil {
		panic(err)
	}
	defer store.Close()

	entries, _, err := store.List(ctx, "")
	if err != nil {
		panic(err)
	}
	for _, entry := range entries {
		fmt.Println(entry.Key)
	}
}
