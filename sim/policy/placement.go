package policy

import (
	"cmp"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

// BestFit takes the node with the fewest free GPUs that has enough; if none has, those with the most, and for the rest again the tightest.
var BestFit = Placement{Name: "best-fit", Find: func(v *sim.View, room *sim.Room, c Claim) []sim.GPU {
	on := make([]sim.GPU, 0, c.GPUs)
	for left := c.GPUs; left > 0; left = c.GPUs - len(on) {
		best, most := -1, -1
		for n := range v.Cluster().Nodes {
			free := room.On(n)
			if free == 0 || !c.takes(v, n) {
				continue
			}
			if free >= left && (best < 0 || free < room.On(best)) {
				best = n
			}
			if most < 0 || free > room.On(most) {
				most = n
			}
		}
		switch {
		case best >= 0:
			on = room.Pick(on, best, left)
		case most >= 0:
			on = room.Pick(on, most, room.On(most))
		default:
			room.Give(on)
			return nil
		}
	}
	return on
}}

// takes says that node n has the GPUs that the claim wants.
func (c *Claim) takes(v *sim.View, n int) bool {
	return c.Type == "" || v.Cluster().Nodes[n].Type == c.Type
}

// keeps says that the GPUs that a job has are what the claim wants.
func (c *Claim) keeps(v *sim.View) bool {
	return len(c.On) == c.GPUs && c.takes(v, v.Cluster().NodeOf(c.On[0]))
}

// along takes free GPUs of nodes in an order.
func along(v *sim.View, room *sim.Room, c Claim, nodes []int, most int) []sim.GPU {
	on := make([]sim.GPU, 0, c.GPUs)
	for len(on) < c.GPUs {
		before := len(on)
		for _, n := range nodes {
			if c.takes(v, n) {
				on = room.Pick(on, n, min(c.GPUs-len(on), room.On(n), most))
			}
		}
		if len(on) == before {
			room.Give(on)
			return nil
		}
	}
	return on
}

// numbers lists the nodes.
func numbers(v *sim.View) []int {
	nodes := make([]int, len(v.Cluster().Nodes))
	for n := range nodes {
		nodes[n] = n
	}
	return nodes
}

// sorted lists the nodes by how many GPUs are free.
func sorted(v *sim.View, room *sim.Room, sign int) []int {
	nodes := numbers(v)
	slices.SortStableFunc(nodes, func(a, b int) int { return sign * cmp.Compare(room.On(a), room.On(b)) })
	return nodes
}

const all = 1 << 30

// FirstFree takes free GPUs as they come.
var FirstFree = Placement{Name: "first-free", Find: func(v *sim.View, room *sim.Room, c Claim) []sim.GPU {
	return along(v, room, c, numbers(v), all)
}}

// Spread takes one GPU of each node, the emptiest first, as kube-scheduler does unless it is told otherwise.
var Spread = Placement{Name: "spread", Deals: true, Find: func(v *sim.View, room *sim.Room, c Claim) []sim.GPU {
	return along(v, room, c, sorted(v, room, -1), 1)
}}

// Pack fills the emptiest nodes first.
var Pack = Placement{Name: "pack", Find: func(v *sim.View, room *sim.Room, c Claim) []sim.GPU {
	return along(v, room, c, sorted(v, room, -1), all)
}}

// LeastFragments fills the fullest nodes first.
var LeastFragments = Placement{Name: "least-fragments", Find: func(v *sim.View, room *sim.Room, c Claim) []sim.GPU {
	return along(v, room, c, sorted(v, room, 1), all)
}}

// Random takes any free GPUs.
var Random = Placement{Name: "random", Deals: true, Find: func(v *sim.View, room *sim.Room, c Claim) []sim.GPU {
	nodes := numbers(v)
	on := make([]sim.GPU, 0, c.GPUs)
	for len(on) < c.GPUs {
		nodes = slices.DeleteFunc(nodes, func(n int) bool { return room.On(n) == 0 || !c.takes(v, n) })
		if len(nodes) == 0 {
			room.Give(on)
			return nil
		}
		on = room.Pick(on, nodes[v.Rand().IntN(len(nodes))], 1)
	}
	return on
}}

// skewed are models with most of their size in one tensor, which suffer most from other nodes: J. Gu and others, "Tiresias", 2019. So are those
// of which nothing is known.
var skewed = map[string]bool{"": true, "vgg11": true, "vgg16": true, "vgg19": true, "alexnet": true}

// Skew keeps jobs on one node whose models have most of their size in one tensor, and lets others fill gaps.
var Skew = Placement{Name: "skew", Find: func(v *sim.View, room *sim.Room, c Claim) []sim.GPU {
	if !skewed[c.Model] {
		return LeastFragments.Find(v, room, c)
	}
	return BestFit.Find(v, room, c)
}}

// Bandwidth is BestFit, and takes on each node those free GPUs with the fastest links among them, in the order of the fastest ring.
var Bandwidth = Placement{Name: "bandwidth", Find: func(v *sim.View, room *sim.Room, c Claim) []sim.GPU {
	on := BestFit.Find(v, room, c)
	room.Give(on)
	for first := 0; first < len(on); {
		n := v.Cluster().NodeOf(on[first])
		last := first + 1
		for last < len(on) && v.Cluster().NodeOf(on[last]) == n {
			last++
		}
		if links := v.Cluster().Nodes[n].Links; links != nil && last-first > 1 {
			copy(on[first:], fastest(v.Cluster(), room, n, last-first))
		}
		first = last
	}
	room.Take(on)
	return on
}}

// fastest finds count free GPUs of a node with the most bandwidth between them, the first of equals, and orders them so that the slowest link of
// their ring is as fast as it can be. Of more than 16 free ones it looks at the first, as there are too many ways to choose.
func fastest(c *sim.Cluster, room *sim.Room, node, count int) (on []sim.GPU) {
	links, free := c.Nodes[node].Links, room.Clone().Pick(nil, node, room.On(node))
	free = free[:min(len(free), max(count, 16))]
	first := c.FirstOf(node)
	link := func(a, b sim.GPU) float64 { return links[a-first][b-first] }
	most := -1.0
	combinations(free, count, func(set []sim.GPU) {
		sum := 0.0
		for i, a := range set {
			for _, b := range set[:i] {
				sum += link(a, b)
			}
		}
		if sum > most {
			most, on = sum, slices.Clone(set)
		}
	})
	return ring(on, link)
}

// combinations calls f with each way to choose count of all, in lexical order.
func combinations(all []sim.GPU, count int, f func([]sim.GPU)) {
	var choose func(set, rest []sim.GPU)
	choose = func(set, rest []sim.GPU) {
		if len(set) == count {
			f(set)
			return
		}
		for i := 0; i+count-len(set) <= len(rest); i++ {
			choose(append(set, rest[i]), rest[i+1:])
		}
	}
	choose(make([]sim.GPU, 0, count), all)
}

// ring orders GPUs so that the slowest link is the fastest possible: it tries all orders of up to eight.
func ring(on []sim.GPU, link func(a, b sim.GPU) float64) []sim.GPU {
	if len(on) > 8 {
		return on
	}
	best, most := slices.Clone(on), -1.0
	var order func(i int, slowest float64)
	order = func(i int, slowest float64) {
		if i == len(on) {
			if slowest = min(slowest, link(on[i-1], on[0])); slowest > most {
				most = slowest
				copy(best, on)
			}
			return
		}
		for j := i; j < len(on) && slowest > most; j++ {
			on[i], on[j] = on[j], on[i]
			order(i+1, min(slowest, link(on[i-1], on[i])))
			on[i], on[j] = on[j], on[i]
		}
	}
	order(1, math.Inf(1))
	return best
}
