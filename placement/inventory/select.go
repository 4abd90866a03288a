package inventory

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/placement"
)

// Demand describes the unit that a scheduler places on a node: a pod, a task, or a job's share of
// one node.
type Demand struct {
	// Ranks is the number of ranks in a unit. The default is 1.
	Ranks int
	// Resources holds the requests of one unit. [GPU] stands for any GPU, "nvidia.com/gpu" for those of
	// one vendor on Kubernetes, and "gpu:a100" for those of one type on Slurm.
	Resources Resources
	// MaxPerNode, if positive, limits the number of units on a node.
	MaxPerNode int
	// Slots, if positive, overrides the number of ranks on each node that can run a unit.
	Slots int
	// Reject, if not nil, returns the reason why a node is unsuitable, or "".
	Reject func(*Node) string
}

// maxUnits limits the number of units on a node.
const maxUnits = 1 << 20

// fit returns how many units fit on n next to the used resources. If none does, it also returns the
// reason. A node whose resources are all unknown holds MaxPerNode units, or else one.
func (c *Cluster) fit(n *Node, d Demand, used Resources) (units int, reason string) {
	if n.Unavailable != "" {
		return 0, n.Unavailable
	}
	if d.Reject != nil {
		if reason := d.Reject(n); reason != "" {
			return 0, reason
		}
	}

	units = d.MaxPerNode // 0 as long as nothing limits it
	requests := c.requests(d)
	for _, name := range slices.SortedFunc(maps.Keys(requests), totalGPUsLast) {
		want := requests[name]
		have, known := c.amount(n, name)
		if want == 0 || !known {
			continue
		}

		fit := timesFitting(want, have-used[name])
		if fit == 0 {
			return 0, "insufficient " + name
		}
		if units == 0 || fit < units {
			units = fit
		}
	}
	units = max(units, 1)

	// Slurm gives each task a CPU, even if it requests only GPUs.
	if cpus, known := n.Resources[CPU]; known && c.Format != Kubernetes && requests[CPU] == 0 && used[CPU] > 0 {
		units = min(units, timesFitting(float64(max(d.Ranks, 1)), cpus-used[CPU]))
	}
	if units == 0 {
		return 0, "insufficient " + CPU
	}
	return units, ""
}

// totalGPUsLast orders resources so that a shortage is reported under the name that the job used.
func totalGPUsLast(a, b string) int {
	switch {
	case a == b:
		return 0
	case a == GPU:
		return 1
	case b == GPU:
		return -1
	}
	return cmp.Compare(a, b)
}

// requests returns a copy of d.Resources with the names that the nodes of c use.
func (c *Cluster) requests(d Demand) Resources {
	if c.Format == Native { // slots are ranks, whatever they request
		return Resources{GPU: float64(max(d.Ranks, 1))}
	}

	requests := Resources{}
	specificGPUs := 0.0
	for name, amount := range d.Resources {
		ofVendor := IsGPU(name) // such as "nvidia.com/gpu", but not GPU itself
		if ofVendor || isGPUType(name) {
			specificGPUs += amount
		}
		if c.Format == Kubernetes || !ofVendor { // only Kubernetes distinguishes vendors
			requests[name] = amount
		}
	}

	// GPUs of a vendor or type also count toward the node's total.
	requests[GPU] = max(requests[GPU], specificGPUs)
	return requests
}

func isGPUType(resource string) bool { return strings.HasPrefix(resource, GPU+":") }

// amount returns how much of a resource n has, and whether that is known. A Kubernetes node has none
// of a resource that it does not list, except that the number of pods is then not limited. A Slurm node
// with GPUs has none of a type that it does not list.
func (c *Cluster) amount(n *Node, resource string) (amount float64, known bool) {
	amount, listed := n.Resources[resource]
	if c.Format == Kubernetes {
		return amount, listed || resource != pods
	}
	return amount, listed || (isGPUType(resource) && n.Resources[GPU] > 0)
}

// timesFitting returns how many times want fits in free, which may be negative.
func timesFitting(want, free float64) int {
	const tolerance = 1e-9 // 0.3 / 0.1 is slightly less than 3 in floating point
	times := math.Floor(max(free, 0)/want + tolerance)
	return int(min(times, maxUnits))
}

// Selection is the part of a cluster that can run a job. A slot holds one rank.
type Selection struct {
	// Topology has the link costs of [Options.Network]. Assumptions lists the defaults among them.
	Topology    *placement.Topology
	Assumptions []placement.Assumption
	// Nodes and Free hold the description and the unused slots of each node of Topology.
	Nodes []*Node
	Free  []int
	// Fabric, if not empty, names a level whose domains are not connected to each other. See
	// [Selection.Confine].
	Fabric string
	// Excluded counts the other nodes.
	Excluded Reasons

	cluster *Cluster
	demand  Demand
}

// Reasons counts nodes by the reason for their exclusion.
type Reasons map[string]int

// String returns a list such as "cordoned (1), insufficient gpu (2)".
func (r Reasons) String() string {
	var parts []string
	for _, reason := range slices.Sorted(maps.Keys(r)) {
		parts = append(parts, fmt.Sprintf("%s (%d)", reason, r[reason]))
	}
	return strings.Join(parts, ", ")
}

// NoNodesError reports that no node could run a job, even if the cluster were idle.
type NoNodesError struct {
	Excluded Reasons
}

func (e *NoNodesError) Error() string { return "no node can run the job: " + e.Excluded.String() }

// Select returns the nodes that satisfy d when they are idle. If there is none, the error is a
// [*NoNodesError]. Other errors concern [Options.Network], or names that are invalid in a location.
func (c *Cluster) Select(d Demand) (*Selection, error) {
	d.Ranks = max(d.Ranks, 1)

	s := &Selection{Excluded: Reasons{}, cluster: c, demand: d}
	var nodes []placement.Node
	for _, n := range c.Nodes {
		units, reason := c.fit(n, d, nil)
		if units == 0 {
			s.Excluded[reason]++
			continue
		}
		freeUnits, _ := c.fit(n, d, n.Used)
		slots, freeSlots := d.slots(units, freeUnits)
		nodes = append(nodes, placement.Node{Name: n.Name, Slots: slots, NICs: cmp.Or(c.network.NICs, n.nics)})
		s.Nodes = append(s.Nodes, n)
		s.Free = append(s.Free, freeSlots)
	}
	if len(nodes) == 0 {
		return nil, &NoNodesError{Excluded: s.Excluded}
	}

	levels, domains := c.hierarchy(s.Nodes)
	depth := len(levels) - 2 // a location names neither the node nor the cluster
	for i := range nodes {
		nodes[i].Location = location(domains[i][:depth])
	}

	// Slurm does not let a job span trees that have no switch in common.
	top := len(c.levels) - 1
	if c.Format == SlurmTree && !c.spanFabrics && !sameDomain(domains, top) {
		s.Fabric = c.levels[top].Name
	}

	var err error
	s.Assumptions, err = c.network.SetCosts(levels, c.cabledNodes(levels))
	if err != nil {
		return nil, err
	}
	s.Topology, err = placement.NewTopology(levels, nodes)
	if err != nil {
		return nil, err
	}
	return s, nil
}

// cabledNodes returns the location and NICs of every node in the topology, because an uplink does not
// shrink if a node is down or unsuitable. levels comes from [Cluster.hierarchy].
func (c *Cluster) cabledNodes(levels []placement.Level) (nodes []placement.Node) {
	between := levels[1 : len(levels)-1]
	for _, n := range c.Nodes {
		domains := n.domains
		if c.Format == Kubernetes {
			domains = labelDomains(n, between)
		}
		if len(domains) >= len(between) {
			nodes = append(nodes, placement.Node{Location: location(domains[:len(between)]), NICs: n.nics})
		}
	}
	return nodes
}

// slots converts the units that fit on a node, in total and next to its pods, to numbers of ranks.
// d.Ranks must be positive.
func (d Demand) slots(units, freeUnits int) (total, free int) {
	if d.Slots <= 0 {
		return units * d.Ranks, min(freeUnits, units) * d.Ranks
	}

	// d.Slots overrides the total, in whole units. If the node's pods displace no unit, all of that
	// is free, even if it is more than would fit.
	total = d.Slots / d.Ranks * d.Ranks
	if freeUnits == units {
		return total, total
	}
	return total, min(freeUnits*d.Ranks, total)
}

// location returns the path, such as "spine/leaf", of domains that are listed innermost first.
func location(domains []string) string {
	path := slices.Clone(domains)
	slices.Reverse(path)
	return strings.Join(path, "/")
}

// hierarchy returns all levels and the domains of each node, innermost first. It omits the zones,
// regions and upper switches that contain all nodes.
func (c *Cluster) hierarchy(nodes []*Node) (levels []placement.Level, domains [][]string) {
	between := c.levels // the levels between node and cluster
	nodeLevel := placement.Level{Name: "node"}
	if c.Format == Kubernetes {
		between, domains = labelHierarchy(nodes, c.levels)
		nodeLevel.Label = hostnameLabel
	} else {
		for _, n := range nodes {
			domains = append(domains, n.domains)
		}
	}
	if c.Format == Native { // its levels are complete and have their costs
		return slices.Clone(c.levels), domains
	}

	for len(between) > 0 {
		top := len(between) - 1
		if !c.mayOmit(between[top], top) || !sameDomain(domains, top) {
			break
		}
		between = between[:top]
	}

	levels = slices.Concat([]placement.Level{nodeLevel}, between, []placement.Level{{Name: "cluster"}})
	return levels, domains
}

// mayOmit reports whether a level is an inferred zone or region, or a Slurm level above the lowest,
// which has height 0.
func (c *Cluster) mayOmit(level placement.Level, height int) bool {
	if c.Format != Kubernetes {
		return height > 0
	}
	inferred := c.levels == nil
	return inferred && strings.HasPrefix(level.Label, "topology.kubernetes.io/")
}

// sameDomain reports whether all nodes, whose domains are given, are in one domain at level.
func sameDomain(domains [][]string, level int) bool {
	for _, ofNode := range domains {
		if ofNode[level] != domains[0][level] {
			return false
		}
	}
	return true
}

func fromNative(t *placement.Topology) *Cluster {
	c := &Cluster{Format: Native, levels: t.Levels()}
	for _, n := range t.Nodes() {
		domains := strings.Split(n.Location, "/")
		slices.Reverse(domains)
		c.Nodes = append(c.Nodes, &Node{
			Name:      n.Name,
			Resources: Resources{GPU: float64(n.Slots)},
			domains:   domains,
			nics:      n.NICs,
		})
	}
	return c
}
