package inventory_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"slices"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

// This example places gangs on a Slurm cluster until it is full. There are two racks of four nodes with
// eight GPUs each, and gpu2 is drained.
func Example() {
	options := inventory.Options{Network: placement.Network{NICGbits: 400, NICs: 8}}
	cluster, err := inventory.Load(options, "testdata/topology.conf", "testdata/slurm.conf")
	if err != nil {
		log.Fatal(err)
	}
	perRank := inventory.Demand{Resources: inventory.Resources{inventory.GPU: 1, inventory.CPU: 12}}

	for _, ranks := range []int{24, 16, 32} {
		selection, err := cluster.Select(perRank)
		if err != nil {
			log.Fatal(err)
		}

		p, err := selection.Place(&placement.Job{Ranks: ranks, Bytes: 1e9, StepS: 0.3})
		if full, ok := errors.AsType[*placement.CapacityError](err); ok {
			fmt.Printf("%d ranks must wait: %d slots are free\n", ranks, full.Capacity)
			continue
		}
		if err != nil {
			log.Fatal(err)
		}
		if err := selection.Reserve(p); err != nil { // until selection.Release(p)
			log.Fatal(err)
		}

		var hosts []string
		for _, node := range p {
			hosts = append(hosts, selection.Nodes[node].Name)
		}
		fmt.Println(ranks, "ranks on", slices.Compact(hosts))
	}
	// Output:
	// 24 ranks on [gpu1 gpu3 gpu4]
	// 16 ranks on [gpu5 gpu6]
	// 32 ranks must wait: 16 slots are free
}

// This example places two pods of four GPUs each. A running pod leaves too little room in rack a.
func Example_kubernetes() {
	const nodesAndPods = `items:
- metadata: {name: a1, labels: {example.com/rack: a}}
  status: &gpus {allocatable: {nvidia.com/gpu: 4}}
- {metadata: {name: a2, labels: {example.com/rack: a}}, status: *gpus}
- {metadata: {name: b1, labels: {example.com/rack: b}}, status: *gpus}
- {metadata: {name: b2, labels: {example.com/rack: b}}, status: *gpus}
- {kind: Pod, spec: {nodeName: a2, containers: [{resources: {limits: {nvidia.com/gpu: 1}}}]}}`
	const template = `{"spec": {"containers": [{"resources": {"limits": {"nvidia.com/gpu": 4}}}]}}`

	options := inventory.Options{Levels: []placement.Level{{Name: "rack", Label: "example.com/rack"}}}
	cluster, err := inventory.Parse(options, inventory.File{Name: "kubectl", Text: []byte(nodesAndPods)})
	if err != nil {
		log.Fatal(err)
	}

	var pod inventory.Pod
	if err := json.Unmarshal([]byte(template), &pod); err != nil {
		log.Fatal(err)
	}
	demand := pod.Demand()
	demand.Ranks = 4

	selection, err := cluster.Select(demand)
	if err != nil {
		log.Fatal(err)
	}
	p, err := selection.Place(&placement.Job{Ranks: 8, RanksPerPod: 4, Bytes: 1e9})
	if err != nil {
		log.Fatal(err)
	}

	for ranksOfPod := range slices.Chunk(p, demand.Ranks) {
		fmt.Println("pod on", selection.Nodes[ranksOfPod[0]].Name)
	}
	// Output:
	// pod on b1
	// pod on b2
}
