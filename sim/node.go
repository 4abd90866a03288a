package sim

import (
	"fmt"
	"math/bits"
	"slices"

	"github.com/ringo-ccl/ringo/placement"
)

// GPU is the number of a GPU in the cluster: those of a node follow one another.
type GPU int32

// Node is a machine.
type Node struct {
	Name string
	// Location is the domains that the node is in, from the outermost, as in "spine0/rack7".
	Location string
	GPUs     int    // at most 64
	Type     string // of the GPUs; "": any
	// CPUs and MemoryGB are what jobs on the node share beside the GPUs; 0: nobody counts them.
	CPUs, MemoryGB float64
	NICs           int // network cards; 0 is 1
	// Links are the bandwidths in GB/s between the node's GPUs; nil: all are alike.
	Links [][]float64
}

// Cluster is machines and what leads from one to another. It does not change; nodes may be away for a time, see [Change].
type Cluster struct {
	Nodes    []Node
	Topology *placement.Topology
	first    []GPU // by node, and one past the last
	node     []int32
}

// New makes a Cluster. levels are those of [placement.NewTopology]: the node, what there is between, and the whole cluster.
func New(levels []placement.Level, nodes []Node) (*Cluster, error) {
	c := &Cluster{Nodes: nodes, first: make([]GPU, 0, len(nodes)+1)}
	topoNodes := make([]placement.Node, len(nodes))
	for i, n := range nodes {
		if n.GPUs < 0 || n.GPUs > 64 {
			return nil, fmt.Errorf("cluster: node %s has %d GPUs; want 0 to 64", n.Name, n.GPUs)
		}
		if n.Links != nil && (len(n.Links) != n.GPUs || slices.ContainsFunc(n.Links, func(row []float64) bool { return len(row) != n.GPUs })) {
			return nil, fmt.Errorf("cluster: node %s has %d GPUs, and links that are not %[2]d lists of %[2]d numbers", n.Name, n.GPUs)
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

// FlatNetwork are the levels of a cluster whose nodes have 10 GB/s within, and a network card of that many Gbit/s each on a switch that all
// share.
func FlatNetwork(gbitPerS float64) []placement.Level {
	return []placement.Level{{Name: "node", LatencyUS: 5, GBPerS: max(10, gbitPerS/8)}, {Name: "cluster", LatencyUS: 50, GBPerS: gbitPerS / 8}}
}

// MaxNodes is how many a cluster can have that is described in a few words.
const MaxNodes = 100_000

// Uniform is a cluster of nodes that are alike.
func Uniform(nodes, gpus int, levels []placement.Level) (*Cluster, error) {
	if nodes < 1 || nodes > MaxNodes || gpus < 1 {
		return nil, fmt.Errorf("cluster: %d nodes of %d GPUs; want 1 to %d nodes, and GPUs", nodes, gpus, MaxNodes)
	}
	all := make([]Node, nodes)
	for i := range all {
		all[i] = Node{Name: fmt.Sprintf("n%d", i), GPUs: gpus}
	}
	return New(levels, all)
}

// GPUs is how many there are.
func (c *Cluster) GPUs() int { return len(c.node) }

// NodeOf is the index of a GPU's node.
func (c *Cluster) NodeOf(g GPU) int { return int(c.node[g]) }

// FirstGPU is the first GPU of a node.
func (c *Cluster) FirstGPU(node int) GPU { return c.first[node] }

// NodeCount is so many GPUs of a node.
type NodeCount struct{ Node, GPUs int }

// CountByNode counts GPUs by node. Nodes are in the order in which the GPUs come to them.
func (c *Cluster) CountByNode(alloc []GPU) (spots []NodeCount) {
	for _, g := range alloc {
		n := c.NodeOf(g)
		i := slices.IndexFunc(spots, func(s NodeCount) bool { return s.Node == n })
		if i < 0 {
			i = len(spots)
			spots = append(spots, NodeCount{Node: n})
		}
		spots[i].GPUs++
	}
	return spots
}

// placementOf appends the nodes of GPUs to p.
func (c *Cluster) placementOf(p placement.Placement, gpus []GPU) placement.Placement {
	for _, g := range gpus {
		p = append(p, int(c.node[g]))
	}
	return p
}

// Pool is the GPUs that are free. Schedulers try placements on a copy.
type Pool struct {
	c     *Cluster
	free  []uint64 // by node: a bit for each GPU
	total int
}

func newPool(c *Cluster) *Pool {
	r := &Pool{c: c, free: make([]uint64, len(c.Nodes))}
	for n := range c.Nodes {
		r.free[n] = 1<<c.Nodes[n].GPUs - 1
		r.total += c.Nodes[n].GPUs
	}
	return r
}

// set makes r a copy of from.
func (r *Pool) set(from *Pool) {
	r.c, r.total = from.c, from.total
	r.free = append(r.free[:0], from.free...)
}

// Clone is a copy.
func (r *Pool) Clone() *Pool {
	c := &Pool{}
	c.set(r)
	return c
}

// Total is how many GPUs are free.
func (r *Pool) Total() int { return r.total }

// OnNode is how many are free on a node.
func (r *Pool) OnNode(node int) int { return bits.OnesCount64(r.free[node]) }

// Contains says that a GPU is free.
func (r *Pool) Contains(g GPU) bool {
	n := r.c.node[g]
	return r.free[n]>>(g-r.c.first[n])&1 == 1
}

// Pick appends n free GPUs of a node to gpus, the first ones, and takes them.
func (r *Pool) Pick(gpus []GPU, node, n int) []GPU {
	for range n {
		i := bits.TrailingZeros64(r.free[node])
		r.free[node] &= r.free[node] - 1
		gpus = append(gpus, r.c.first[node]+GPU(i))
	}
	r.total -= n
	return gpus
}

// Take takes GPUs that are free.
func (r *Pool) Take(gpus []GPU) {
	for _, g := range gpus {
		n := r.c.node[g]
		r.free[n] &^= 1 << (g - r.c.first[n])
	}
	r.total -= len(gpus)
}

// Release gives GPUs back.
func (r *Pool) Release(gpus []GPU) {
	for _, g := range gpus {
		n := r.c.node[g]
		r.free[n] |= 1 << (g - r.c.first[n])
	}
	r.total += len(gpus)
}
