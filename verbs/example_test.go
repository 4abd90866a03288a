package verbs_test

import (
	"context"
	"fmt"
	"log"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/shm"
	"github.com/ringo-ccl/ringo/transport/tcp"
	"github.com/ringo-ccl/ringo/verbs"
)

// This rank uses shared memory within its host, and two RDMA devices between hosts. TCP is not among
// the drivers, so a job on several hosts fails instead of falling back to it.
func Example() {
	rdma := verbs.New(verbs.Config{
		Control: tcp.New(tcp.Config{}),
		Devices: []string{"mlx5_0", "mlx5_1"},
	})
	drivers := []transport.Driver{shm.New(shm.Config{}), rdma}

	g, err := allreduce.Join(context.Background(), allreduce.Config{Drivers: drivers})
	if err != nil {
		log.Fatal(err)
	}

	fmt.Println(g.Info().Transport)

	if err := g.Close(); err != nil {
		log.Fatal(err)
	}
}
