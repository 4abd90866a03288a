package inventory

import (
	"fmt"

	"github.com/ringo-ccl/ringo/placement"
)

// Place returns the fastest placement of j on the free slots, as [placement.Best] does. The node of
// rank r is s.Nodes[p[r]]. Place keeps the job within one fabric and each unit of the [Demand] on one
// node. It reserves nothing.
//
// If the job does not fit now, the error is a [*placement.CapacityError].
func (s *Selection) Place(j *placement.Job) (p placement.Placement, err error) {
	if unit := s.demand.Ranks; j.Ranks%unit != 0 {
		return nil, fmt.Errorf("inventory: job has %d ranks, want a multiple of Demand.Ranks (%d)", j.Ranks, unit)
	}
	return placement.Best(s.Topology, s.Free, s.Confine(j))
}

// Confine returns a copy of j that requires one domain of s.Fabric, unless there is no such level or j
// requires a lower one. Use the result with the functions of package placement, such as [placement.Advise].
func (s *Selection) Confine(j *placement.Job) *placement.Job {
	levels := s.Topology.Levels()
	maySpanCluster := j.Require == "" || j.Require == levels[len(levels)-1].Name

	confined := *j
	if s.Fabric != "" && maySpanCluster {
		confined.Require = s.Fabric
	}
	return &confined
}

// Reserve adds the resources of p, a result of [Selection.Place], to [Node.Used] and updates s.Free.
// Later selections from the same cluster see the change; earlier ones do not. If p no longer fits,
// Reserve changes nothing and returns an error.
func (s *Selection) Reserve(p placement.Placement) error { return s.use(p, 1) }

// Release undoes [Selection.Reserve]. If a node has fewer slots in use than p has there, Release changes
// nothing and returns an error.
func (s *Selection) Release(p placement.Placement) error { return s.use(p, -1) }

// use reserves the slots of p if times is 1, and releases them if it is -1. It checks all nodes before it
// changes any.
func (s *Selection) use(p placement.Placement, times int) error {
	ranksByNode := map[int]int{}
	for _, node := range p {
		if node < 0 || node >= len(s.Nodes) {
			return fmt.Errorf("inventory: the placement has node %d, want one of the selection's %d nodes", node, len(s.Nodes))
		}
		ranksByNode[node]++
	}

	nodes := s.Topology.Nodes()
	for _, node := range p { // not ranksByNode, whose order would make the error vary
		free := s.Free[node] - times*ranksByNode[node]
		if free < 0 || free > nodes[node].Slots {
			return fmt.Errorf("inventory: node %s would have %d of %d slots free; reserve and release each placement once",
				nodes[node].Name, free, nodes[node].Slots)
		}
	}

	requests := s.cluster.requests(s.demand)
	for node, ranks := range ranksByNode {
		units := ranks / s.demand.Ranks
		s.Nodes[node].Used.Add(requests, times*units)
		s.Free[node] -= times * ranks
	}
	return nil
}
