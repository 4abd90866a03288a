package topo

import (
	"cmp"
	"maps"
	"slices"

	"github.com/ringo-ccl/ringo/internal/net/extension"
)

// An Assignment holds the ports of one rank.
type Assignment struct {
	Port Port
	// Extra holds the ports that are as near as Port and that no other rank has.
	Extra []Port
	// GPU is the PCI address of the GPU that the rank uses or is assumed to use, if any.
	GPU      string
	Distance Distance // from GPU to Port

	Rails []Port // those of the host, including the ones that cannot be used
	Order []int  // indices of all rails by preference, starting with those of Port and Extra
}

// Ports returns a.Port and a.Extra.
func (a Assignment) Ports() []Port { return append([]Port{a.Port}, a.Extra...) }

// OwnRail returns the index of a.Port among the host's rails.
func (a Assignment) OwnRail() int { return a.Order[0] }

// OwnRails returns the indices of a.Port and a.Extra. The connections to a peer use them round-robin.
func (a Assignment) OwnRails() []int { return a.Order[:1+len(a.Extra)] }

// Assign returns the ports of each rank of a host. Its error is that of [Topology.Rails]. Each rank computes
// the whole result from the same inputs, so the ranks agree without negotiating.
//
// A rank gets the least used of its nearest ports. These are the ports below a PCI switch of its GPU. If
// there are none, they are the ports on its CPU socket, and if there are none of those either, all ports.
//
// If ranks[i] names no GPU, Assign assumes that it uses GPU i. The exception is a job with fewer ranks than
// the host has GPUs: if the CPUs of ranks[i] are on another socket than GPU i, Assign assumes no GPU for it.
//
// Ports that are left over become extra ports. Each goes to one of the ranks that count it among their
// nearest ports, namely to the rank that has the fewest ports so far.
func (t *Topology) Assign(ranks []extension.Affinity) ([]Assignment, error) {
	rails, err := t.ComputePorts()
	if err != nil {
		return nil, err
	}
	return t.Divide(rails, ranks), nil
}

// Divide divides rails among ranks. It rates every rail for every rank, and then balances the load. Some
// rails may be unusable, but not all.
func (t *Topology) Divide(rails []Port, ranks []extension.Affinity) []Assignment {
	rails = markUnreachable(rails, ranks)
	gpuCosts := t.gpuCosts(rails)
	assignments := make([]Assignment, len(ranks))
	costs := make([][]railCost, len(ranks))
	for i, rank := range ranks {
		if gpu := t.gpuOf(ranks, i); gpu >= 0 {
			assignments[i].GPU = t.GPUs[gpu].Address
			costs[i] = gpuCosts[gpu]
		} else {
			costs[i] = t.costs(rails, PCIDevice{}, rank.NUMA)
		}
	}

	first := balance(costs)
	for i, extra := range divideSpareRails(costs, first) {
		a := &assignments[i]
		a.Rails = rails
		a.Port = rails[first[i]]
		for _, rail := range extra {
			a.Extra = append(a.Extra, rails[rail])
		}
		a.Distance = t.Distance(a.GPU, a.Port)
		a.Order = preferenceOrder(costs[i], slices.Insert(extra, 0, first[i]))
	}
	return assignments
}

// divideSpareRails returns the rails that each rank gets in addition to first[rank].
func divideSpareRails(costs [][]railCost, first []int) [][]int {
	extra := make([][]int, len(costs))
	candidates := map[int][]int{} // ranks by rail
	for rank := range costs {
		for _, rail := range nearestRails(costs[rank]) {
			if !slices.Contains(first, rail) {
				candidates[rail] = append(candidates[rail], rank)
			}
		}
	}

	for _, rail := range slices.Sorted(maps.Keys(candidates)) {
		rank := slices.MinFunc(candidates[rail], func(a, b int) int {
			return cmp.Or(
				cmp.Compare(len(extra[a]), len(extra[b])),
				cmp.Compare(costs[a][rail].detail, costs[b][rail].detail),
			)
		})
		extra[rank] = append(extra[rank], rail)
	}
	return extra
}

// markUnreachable returns a copy of rails in which those that a rank reports as unreachable are
// unusable. If that would leave none, it returns rails.
func markUnreachable(rails []Port, ranks []extension.Affinity) []Port {
	marked := slices.Clone(rails)
	for i, p := range rails {
		reportsPort := func(rank extension.Affinity) bool { return slices.Contains(rank.Unreachable, p.String()) }
		if p.Usable() && slices.ContainsFunc(ranks, reportsPort) {
			marked[i].Unusable = "no test message reached another host"
		}
	}

	if !slices.ContainsFunc(marked, Port.Usable) {
		return rails
	}
	return marked
}

// gpuCosts returns the cost of each rail for each GPU of the host.
func (t *Topology) gpuCosts(rails []Port) [][]railCost {
	costs := make([][]railCost, len(t.GPUs))
	for i, gpu := range t.GPUs {
		costs[i] = t.costs(rails, gpu, []int{gpu.NUMA})
	}

	// Give each GPU of the host a default rail, whether or not this job uses the GPU, and let that rail win all
	// ties. Two jobs or containers that use different GPUs of one host then tend to choose different NICs,
	// without knowing of each other.
	for i, defaultRail := range balance(costs) {
		costs[i][defaultRail].detail = 0 // any other is positive, since it includes a NUMA distance
	}
	return costs
}

// gpuOf returns the index in t.GPUs of the GPU that ranks[i] uses or is assumed to use, or -1.
func (t *Topology) gpuOf(ranks []extension.Affinity, i int) int {
	rank := ranks[i]
	if rank.GPU != "" {
		return t.gpuIndex(rank.GPU)
	}
	if len(t.GPUs) == 0 {
		return -1
	}

	// If the job has fewer ranks than the host has GPUs, rank i need not use GPU i. It is unlikely to do so if
	// that GPU is on another socket than the rank's CPUs.
	partOfHost := len(ranks) < len(t.GPUs)
	if partOfHost && t.numaDistance(rank.NUMA, t.GPUs[i].NUMA) >= remoteDistance {
		return -1
	}
	return i % len(t.GPUs) // ranks share GPUs if there are too few
}

// A railCost rates a rail for one rank or GPU. Lower is better.
type railCost struct {
	tier   int // decides first: a shared NIC in a lower tier beats an unused one in a higher tier
	detail int // only breaks ties between equally used NICs
}

// The tiers name what a NIC has in common with the rank.
const (
	tierSwitch = iota // a PCI switch, with the rank's GPU
	tierSocket
	tierHost
	tierUnusable // the port is down
)

// costs rates each rail for a rank on the given NUMA nodes. gpu is zero if the rank has none.
func (t *Topology) costs(rails []Port, gpu PCIDevice, nodes []int) []railCost {
	costs := make([]railCost, len(rails))
	for i, p := range rails {
		pci := gpu.distance(p.PCI)
		numa := t.numaDistance(nodes, p.PCI.NUMA)

		tier := t.tier(p, gpu, nodes)
		if p.Unusable != "" {
			tier = tierUnusable
		}
		// Only the order of the sums matters: a shorter PCI path or a nearer NUMA node is better.
		costs[i] = railCost{tier: tier, detail: int(pci) + numa}
	}
	return costs
}

// tier returns what p has in common with a rank on the given NUMA nodes. gpu is zero if the rank has none.
func (t *Topology) tier(p Port, gpu PCIDevice, nodes []int) int {
	switch pci := gpu.distance(p.PCI); {
	case pci == DistancePIX || pci == DistancePXB:
		return tierSwitch
	case t.numaDistance(nodes, p.PCI.NUMA) < remoteDistance:
		return tierSocket
	default:
		return tierHost
	}
}

// nearestRails returns the indices of the rails in the lowest tier.
func nearestRails(costs []railCost) []int {
	lowest := tierHost
	for _, cost := range costs {
		lowest = min(lowest, cost.tier)
	}

	var nearest []int
	for rail, cost := range costs {
		if cost.tier == lowest {
			nearest = append(nearest, rail)
		}
	}
	return nearest
}

// preferenceOrder returns own and then the indices of all other rails by tier. Within a tier, they count
// up from own[0] and wrap around, so that ranks with different rails also differ in their second choice.
func preferenceOrder(costs []railCost, own []int) []int {
	var others []int
	for i := range costs {
		if rail := (own[0] + i) % len(costs); !slices.Contains(own, rail) {
			others = append(others, rail)
		}
	}
	slices.SortStableFunc(others, func(a, b int) int {
		return cmp.Compare(costs[a].tier, costs[b].tier)
	})
	return slices.Concat(own, others)
}

// balance chooses a rail for each user, which is a rank or a GPU: the least used of its nearest rails.
// costs is indexed by user and then by rail.
func balance(costs [][]railCost) []int {
	users := make([]int, len(costs))
	candidates := make([][]int, len(costs))
	for user := range costs {
		users[user] = user
		candidates[user] = nearestRails(costs[user])
	}

	// Users with fewer candidates choose first, so that those with alternatives do not take their rails.
	slices.SortStableFunc(users, func(a, b int) int {
		return cmp.Compare(len(candidates[a]), len(candidates[b]))
	})

	chosen := make([]int, len(costs))
	load := map[int]int{} // number of users by rail
	for _, user := range users {
		rail := slices.MinFunc(candidates[user], func(a, b int) int {
			return cmp.Or(
				cmp.Compare(load[a], load[b]),
				cmp.Compare(costs[user][a].detail, costs[user][b].detail),
			)
		})
		chosen[user] = rail
		load[rail]++
	}
	return chosen
}

// PossibleRails returns the rails that SelectRail may choose for this rank's connections if both ends have
// the given policy. If the rank may have to switch to a peer's rail, these are all usable rails. Otherwise
// they are only the rank's own. The rank's own rails come first.
func (a Assignment) PossibleRails(policy CrossNIC) []int {
	usable := slices.DeleteFunc(slices.Clone(a.Order), func(rail int) bool { return !a.Rails[rail].Usable() })
	severalNetworks := slices.ContainsFunc(usable, func(rail int) bool { return a.Rails[rail].Network != a.Port.Network })

	followsPeers := policy == CrossNICNever || (policy == CrossNICSubnet && severalNetworks)
	if followsPeers {
		return usable
	}
	return a.OwnRails()
}
