package tuner

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/schedule"
)

// A counter adds up the chunks that an algorithm sends out of and into the domains of one level.
type counter struct {
	loadKey
	shape   schedule.Shape
	domains Uplink
	out, in []int64 // by domain
}

// send counts unfinished and finished chunks sent between two positions in the shape's order.
func (c *counter) send(from, to, partial, final int) {
	if order := c.shape.Order; order != nil {
		from, to = order[from], order[to]
	}
	if from, to = c.domains[from], c.domains[to]; from != to {
		units := int64(partial)*c.partialWidth + int64(final)*c.finalWidth
		c.out[from] += units
		c.in[to] += units
	}
}

// count counts all messages and returns the number of chunks that make up the data. It reads them
// from the plan, unless that would take quadratic time.
func (c *counter) count() (chunks int) {
	ranks := c.shape.Ranks
	switch {
	case c.bruck:
		c.plan(schedule.AllGather, "bruck")
		if !c.collective.ReplicatesBlocks() {
			return 1 // each block of the allgather is a whole input
		}
	case c.collective.HasPairBlocks():
		for _, d := range c.domains {
			c.out[d]++
		}
		for d, size := range c.out {
			c.out[d] = size * (int64(ranks) - size)
		}
	case c.algorithm == Ring:
		c.ring()
	case c.algorithm == Hierarchical || c.algorithm == HostRing:
		return c.hostRing()
	case c.algorithm == HierarchicalOrdered:
		c.hostChain()
		return 1
	case c.algorithm == Chain && c.collective.ReducesBlocks():
		for r := range ranks - 1 {
			c.send(r, r+1, ranks, 0)
			c.send(ranks-1, r, 0, 1)
		}
	default:
		return c.plan(c.collective, c.algorithm)
	}
	return ranks
}

// plan counts the Send steps of a plan and returns its number of chunks.
func (c *counter) plan(collective schedule.Collective, name string) int {
	s, err := schedule.Lookup(collective, name, schedule.Shape{Ranks: c.shape.Ranks, Root: c.root})
	if err != nil {
		return 1 // compiling the plan reports the error
	}
	var finished []schedule.Step
	for rank := range s.Ranks {
		finished = finished[:0]
		for _, step := range s.Steps(rank) {
			switch {
			case collective.Reduces() && (step.Op == schedule.Finish || step.Op == schedule.Recv):
				finished = append(finished, step)
			case step.Op != schedule.Send:
			case slices.ContainsFunc(finished, func(f schedule.Step) bool { return f.Lo <= step.Lo && step.Lo < f.Hi }):
				c.send(rank, step.Peer, 0, step.Hi-step.Lo)
			default:
				c.send(rank, step.Peer, step.Hi-step.Lo, 0)
			}
		}
	}
	return s.Chunks
}

func (c *counter) ring() {
	n, root := c.shape.Ranks, c.root
	if c.shape.Order != nil {
		root = slices.Index(c.shape.Order, root)
	}
	for i := range n {
		c.send(i, (i+1)%n, n-1, 0)
		switch {
		case c.collective.ReplicatesReduction():
			c.send(i, (i+1)%n, 0, n-1)
		case c.collective.Rooted():
			c.send(i, root, 0, 1)
		}
	}
}

func (c *counter) hostRing() (chunks int) {
	hosts, ranks := c.shape.Hosts, c.shape.Ranks
	for i, host := range hosts {
		next := hosts[(i+1)%len(hosts)]
		switch {
		case c.collective.ReplicatesReduction():
			chunks = len(hosts)
			c.send(host[0], next[0], chunks-1, chunks-1)
		case c.collective.ReducesBlocks():
			chunks = ranks
			c.send(host[0], next[0], ranks-len(host), 0)
		case c.collective.ReplicatesBlocks():
			chunks = ranks
			c.send(host[0], next[0], 0, ranks-len(next))
		default:
			chunks = 1
			if !slices.Contains(next, c.root) {
				c.send(host[0], next[0], 0, 1)
			}
		}
	}
	return chunks
}

func (c *counter) hostChain() {
	hosts := slices.SortedFunc(slices.Values(c.shape.Hosts), slices.Compare)
	last := len(hosts) - 1
	for i := range last {
		c.send(hosts[i][0], hosts[i+1][0], 1, 0)
		c.send(hosts[(i+last)%len(hosts)][0], hosts[i][0], 0, 1)
	}
}
