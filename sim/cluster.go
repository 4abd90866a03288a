package sim

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/placement"
)

// GPU is a cluster-wide GPU index. The GPUs of a node have consecutive indexes.
type GPU int32

// Node describes one machine.
type Node struct {
	Name string
	// Location is the path of the node's topology domains, outermost first, such as "spine0/rack7".
	Location string
	GPUs     int    // at most 4096
	Type     string // GPU type; optional
	// Speed is the speed of the node's GPUs relative to those on which [Job.Duration] was measured.
	// It defaults to 1. A job runs at the speed of its slowest GPU; see also [Job.Speeds].
	Speed float64
	// CPUs and MemoryGB are the node's host resources. Zero means unlimited.
	CPUs, MemoryGB float64
	NICs           int // number of NICs; defaults to 1
	// Links is the GPU-to-GPU bandwidth matrix in GB/s. If it is nil, all pairs have the bandwidth of
	// the innermost topology level.
	Links [][]float64
}

// maxNodeGPUs leaves room for the CPUs of a node, which some workloads simulate as GPUs.
const maxNodeGPUs = 4096

// maxGPUs bounds the memory of a cluster and its pools.
const maxGPUs = 1 << 23

func (n *Node) validate() error {
	if n.GPUs < 0 || n.GPUs > maxNodeGPUs {
		return fmt.Errorf("sim: node %s has %d GPUs; want 0 to %d", n.Name, n.GPUs, maxNodeGPUs)
	}

	// Both conditions are false for NaN.
	validResources := n.CPUs >= 0 && n.MemoryGB >= 0
	validSpeed := n.Speed == 0 || (n.Speed >= 1e-3 && n.Speed <= 1e3)
	if !validResources || !validSpeed {
		return fmt.Errorf("sim: node %s: CPUs and memory must not be negative, and speed must be from 0.001 to 1000", n.Name)
	}
	return n.validateLinks()
}

func (n *Node) validateLinks() error {
	if n.Links == nil {
		return nil
	}
	hasWrongLength := func(row []float64) bool { return len(row) != n.GPUs }
	if len(n.Links) != n.GPUs || slices.ContainsFunc(n.Links, hasWrongLength) {
		return fmt.Errorf("sim: node %s has %d GPUs, so links must be a %[2]dx%[2]d matrix", n.Name, n.GPUs)
	}

	for from, row := range n.Links {
		for to, gbPerS := range row {
			positive := gbPerS > 0 // false for NaN
			if from != to && !positive {
				return fmt.Errorf("sim: node %s: the link from GPU %d to GPU %d has %g GB/s; want a positive bandwidth",
					n.Name, from, to, gbPerS)
			}
		}
	}
	return nil
}

// Cluster is an immutable set of nodes and their network topology. Use [Change] to take nodes
// offline during a simulation.
type Cluster struct {
	Nodes    []Node
	Topology *placement.Topology
	first    []GPU   // first GPU of each node, followed by the total GPU count
	node     []int32 // index of each GPU's node
}

// New returns a cluster that retains nodes. As in [placement.NewTopology], levels are ordered from
// the node to the whole cluster.
func New(levels []placement.Level, nodes []Node) (*Cluster, error) {
	c := &Cluster{Nodes: nodes, first: make([]GPU, 0, len(nodes)+1)}
	topoNodes := make([]placement.Node, len(nodes))
	for i, n := range nodes {
		if err := n.validate(); err != nil {
			return nil, err
		}
		if len(c.node)+n.GPUs > maxGPUs {
			return nil, fmt.Errorf("sim: the cluster has more than %d GPUs", maxGPUs)
		}
		topoNodes[i] = placement.Node{Name: n.Name, Location: n.Location, Slots: n.GPUs, NICs: n.NICs}
		c.first = append(c.first, GPU(len(c.node)))
		for range n.GPUs {
			c.node = append(c.node, int32(i))
		}
	}
	c.first = append(c.first, GPU(len(c.node)))

	var err error
	c.Topology, err = placement.NewTopology(levels, topoNodes)
	return c, err
}

// FlatNetwork returns the topology levels of nodes attached to one switch at gbitPerS Gbit/s.
// Intra-node bandwidth is 10 GB/s or the NIC bandwidth, whichever is higher.
func FlatNetwork(gbitPerS float64) []placement.Level {
	return []placement.Level{
		{Name: "node", LatencyUS: 5, GBPerS: max(10, gbitPerS/8)},
		{Name: "cluster", LatencyUS: 50, GBPerS: gbitPerS / 8},
	}
}

// MaxNodes limits the size of clusters built by [Uniform] or parsed from a description.
const MaxNodes = 100_000

// Uniform returns a cluster of identical nodes named n0, n1, and so on.
func Uniform(nodes, gpus int, levels []placement.Level) (*Cluster, error) {
	if nodes < 1 || nodes > MaxNodes || gpus < 1 {
		return nil, fmt.Errorf("sim: got %d nodes of %d GPUs; want 1 to %d nodes with at least 1 GPU each", nodes, gpus, MaxNodes)
	}

	all := make([]Node, nodes)
	for i := range all {
		all[i] = Node{Name: fmt.Sprintf("n%d", i), GPUs: gpus}
	}
	return New(levels, all)
}

// GPUs returns the total number of GPUs.
func (c *Cluster) GPUs() int { return len(c.node) }

// NodeOf returns the index of the node that contains g.
func (c *Cluster) NodeOf(g GPU) int { return int(c.node[g]) }

// FirstGPU returns the lowest-numbered GPU of a node.
func (c *Cluster) FirstGPU(node int) GPU { return c.first[node] }

// nodeNamed returns the index of the node with the given name, or -1.
func (c *Cluster) nodeNamed(name string) int {
	return slices.IndexFunc(c.Nodes, func(n Node) bool { return n.Name == name })
}

// NodeCount is a number of GPUs on one node.
type NodeCount struct{ Node, GPUs int }

// CountByNode counts the GPUs of an allocation per node, in order of first appearance.
func (c *Cluster) CountByNode(alloc []GPU) (counts []NodeCount) {
	for _, g := range alloc {
		n := c.NodeOf(g)
		i := slices.IndexFunc(counts, func(nc NodeCount) bool { return nc.Node == n })
		if i < 0 {
			i = len(counts)
			counts = append(counts, NodeCount{Node: n})
		}
		counts[i].GPUs++
	}
	return counts
}

// placementOf appends the node index of each GPU to p.
func (c *Cluster) placementOf(p placement.Placement, gpus []GPU) placement.Placement {
	for _, g := range gpus {
		p = append(p, int(c.node[g]))
	}
	return p
}
