package main

import (
	"log"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

// One node of the first rack is drained, so four nodes fit only in the second.
func Example() {
	files := []string{"../../testdata/topology.conf", "../../testdata/slurm.conf"}
	if err := place(&placement.Job{Ranks: 32, Bytes: 1e9}, inventory.Options{}, files); err != nil {
		log.Fatal(err)
	}
	// Output:
	// rack=leaf2/node=gpu5: from rank 0
	// rack=leaf2/node=gpu6: from rank 8
	// rack=leaf2/node=gpu7: from rank 16
	// rack=leaf2/node=gpu8: from rank 24
}
