package placement_test

import (
	"fmt"
	"log"

	"github.com/ringo-ccl/ringo/placement"
)

// twoRacks returns a cluster of two racks, each with two nodes of two slots.
func twoRacks() *placement.Topology {
	topology, err := placement.NewTopology([]placement.Level{
		{Name: "node", LatencyUS: 5, GBPerS: 100},   // shared memory
		{Name: "rack", LatencyUS: 20, GBPerS: 10},   // each node's NIC
		{Name: "cluster", LatencyUS: 50, GBPerS: 5}, // each rack's uplink
	}, []placement.Node{
		{Name: "a1", Location: "rackA", Slots: 2},
		{Name: "a2", Location: "rackA", Slots: 2},
		{Name: "b1", Location: "rackB", Slots: 2},
		{Name: "b2", Location: "rackB", Slots: 2},
	})
	if err != nil {
		log.Fatal(err)
	}
	return topology
}

// This example places a job in the only rack that has enough free slots.
func Example() {
	topology := twoRacks()
	free := []int{2, 1, 2, 2} // one slot on a2 is in use
	p, err := placement.Best(topology, free, &placement.Job{Ranks: 4, Bytes: 1e9})
	if err != nil {
		log.Fatal(err)
	}
	for rank, node := range p {
		fmt.Println(rank, topology.Location(topology.Nodes()[node]))
	}
	// Output:
	// 0 rack=rackB/node=b1
	// 1 rack=rackB/node=b1
	// 2 rack=rackB/node=b2
	// 3 rack=rackB/node=b2
}

func ExampleAdvise() {
	job := &placement.Job{Name: "train", Ranks: 4, Bytes: 1e9, StepS: 0.6, RemainingS: 3600}
	hint, err := placement.Advise(twoRacks(), nil, job)
	if err != nil {
		log.Fatal(err)
	}
	for _, l := range hint.FeasibleLevels() {
		fmt.Printf("%s: AllReduce %.2f s, slowdown %.1f, wait up to %.0f min\n", l.Name, l.AllReduceS, l.Slowdown, l.WaitS/60)
	}
	// Output:
	// rack: AllReduce 0.10 s, slowdown 1.0, wait up to 28 min
	// cluster: AllReduce 0.20 s, slowdown 1.1, wait up to 0 min
}

func ExampleScore() {
	p := placement.Placement{0, 2, 1, 3} // consecutive ranks are in different racks
	s, err := placement.Score(twoRacks(), p, &placement.Job{Ranks: 4, Bytes: 1e9})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s in the order %v: %.2f s\n", s.Algorithm, s.Order, s.AllReduceS)
	// Output:
	// hierarchical-sites in the order [0 2 1 3]: 0.23 s
}

func ExampleOrderLocations() {
	fmt.Println(placement.OrderLocations([]string{"rackA/a1", "rackB/b1", "rackA/a2", "rackB/b2"}))
	// Output: [0 2 1 3]
}

func ExampleHint_Outcome() {
	hint, err := placement.Advise(twoRacks(), nil, &placement.Job{Ranks: 3, Bytes: 1e9})
	if err != nil {
		log.Fatal(err)
	}
	outcome, err := hint.Outcome([]string{"rack=rackA/node=a1", "rack=rackA/node=a1", "rack=rackB/node=b1"})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(outcome)
	// Output: the hint prefers one rack, but the ranks span the cluster; AllReduce takes 2.0 times as long
}
