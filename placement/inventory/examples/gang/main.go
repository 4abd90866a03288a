// Command gang loads a cluster from Slurm or Kubernetes files and places one gang on its free GPUs.
//
//	go run github.com/ringo-ccl/ringo/placement/inventory/examples/gang@latest -ranks 32 topology.conf slurm.conf
//	kubectl get nodes,pods -A -o json | gang -ranks 32 -
package main

import (
	"flag"
	"fmt"
	"log"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

func main() {
	var options inventory.Options
	job := &placement.Job{}
	flag.IntVar(&job.Ranks, "ranks", 16, "number of ranks, with one GPU each")
	flag.Float64Var(&job.Bytes, "bytes", 1e9, "size of the AllReduce in each step")
	flag.Float64Var(&options.Network.NICGbits, "gbit", 0, "rate of one NIC in Gbit/s")
	flag.Parse()

	log.SetFlags(0)
	if err := place(job, options, flag.Args()); err != nil {
		log.Fatal(err)
	}
}

// place prints the location of each of the job's nodes, and the first rank that runs there.
func place(job *placement.Job, options inventory.Options, files []string) error {
	cluster, err := inventory.Load(options, files...)
	if err != nil {
		return err
	}
	for _, warning := range cluster.Warnings {
		log.Println("warning:", warning)
	}
	for _, parameter := range cluster.Ignored {
		log.Println("ignoring", parameter)
	}

	selection, err := cluster.Select(inventory.Demand{Resources: inventory.Resources{inventory.GPU: 1}})
	if err != nil {
		return err
	}
	for _, assumption := range selection.Assumptions {
		log.Println("assuming", assumption.Value)
	}

	nodeOfRank, err := selection.Place(job)
	if err != nil {
		return err
	}

	// The ranks of a node are consecutive.
	topology := selection.Topology
	for rank, node := range nodeOfRank {
		if rank == 0 || node != nodeOfRank[rank-1] {
			fmt.Printf("%s: from rank %d\n", topology.Location(topology.Nodes()[node]), rank)
		}
	}
	return nil
}
