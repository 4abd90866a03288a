package cuda_test

import (
	"context"
	"errors"
	"log"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/cuda"
)

// A rank uses its GPU if it has one. Package gpu allocates arrays there.
func ExampleOpenLocal() {
	var config allreduce.Config
	switch device, err := cuda.OpenLocal(); {
	case errors.Is(err, cuda.ErrNoGPU):
		log.Print("computing on the CPU: ", err)
	case err != nil:
		log.Fatal(err)
	default:
		defer device.Close() // after the group
		config.Device = device
	}

	g, err := allreduce.Join(context.Background(), config)
	if err != nil {
		log.Fatal(err)
	}
	if err := g.Close(); err != nil {
		log.Fatal(err)
	}
}
