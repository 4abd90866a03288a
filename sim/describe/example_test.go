package describe_test

import (
	"fmt"

	"github.com/ringo-ccl/ringo/sim/describe"
)

func ExampleParse() {
	const description = `
gbit_per_s: 100
nodes:
  - {name: gpu, count: 4, gpus: 8}
changes:
  - {at: 2h, node: gpu1}
`
	cluster, changes, err := describe.Parse([]byte(description), 0)
	if err != nil {
		panic(err)
	}

	fmt.Println(cluster.GPUs(), "GPUs")
	fmt.Println(changes[0].Node, "fails after", changes[0].At)
	// Output:
	// 32 GPUs
	// gpu1 fails after 2h0m0s
}
