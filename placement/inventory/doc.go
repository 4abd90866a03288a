// Package inventory loads the nodes and topology of a cluster from the files of Slurm and Kubernetes, so
// that a scheduler can place jobs with package [placement]. It is a separate package because it needs a
// YAML parser. It links no Kubernetes or Slurm library, and contacts no server.
//
// A scheduler takes three steps:
//
//  1. [Load] or [Parse] combines files into a [Cluster].
//  2. [Cluster.Select] finds the nodes that satisfy a job's [Demand]. The [Selection] has their
//     [placement.Topology] and free slots, which are the arguments of [placement.Advise] and others.
//  3. [Selection.Place] chooses a node for each rank. [Selection.Reserve] and [Selection.Release] keep
//     track of the resources in use.
//
// # Formats
//
// The format of each file is detected from its contents. The files of one cluster must all be from
// Slurm or all from Kubernetes, and may be in any order.
//
//	File                                     Provides
//	kubectl get nodes -o json or -o yaml     topology labels, resources, taints, conditions
//	kubectl get pods -A -o json or -o yaml   resources in use
//	topology.conf, scontrol show topology    a tree of switches, or blocks
//	topology.yaml                            several of those; see Options.Topology
//	slurm.conf                               resources, features, states, partitions
//	scontrol show nodes, and partitions      the same, and resources in use
//	the JSON of a placement.Topology         slots and link costs; must be the only file
//
// Objects from client-go are accepted in their JSON encoding. Slurm's formats are specified in
// https://slurm.schedmd.com/topology.conf.html, topology.yaml.html and slurm.conf.html.
//
// # What the files leave open
//
// Neither Slurm nor Kubernetes records link speeds. [Options.Network] supplies them, and
// [Selection.Assumptions] lists the defaults that were used for the rest. A scheduler should also log
// [Cluster.Warnings] and [Cluster.Ignored].
package inventory
