// Package railmatch defines which RDMA ports of different hosts are on the same rail. A rail consists of the
// corresponding NIC of each host, such as the one next to GPU 3, and of the network between those NICs.
//
// The planner uses this definition to decide which ranks exchange data, and the transport uses it to decide
// which ports to connect. Because the two agree, a rank does not have to reach its planned peer through a
// distant NIC of its host. The definition ignores device names, because those of a pod are arbitrary. It also
// ignores PCI addresses, which differ between server models.
package railmatch

import (
	"cmp"
	"slices"
)

// A Port holds what identifies the rail of an RDMA port.
type Port struct {
	Network  string // empty if unknown
	Position int    // the physical place in the host
}

// A Grade is the evidence that two ports are on one rail. Higher is stronger.
type Grade int

// A common network is stronger evidence than an equal position, because the network shows where the cable
// leads.
const (
	Unrelated    Grade = iota
	SamePosition       // as in a routed fabric, whose hosts have different subnets
	SameNetwork
	SameNetworkAndPosition
)

// Match compares two ports of different hosts. An unknown network equals no other.
func Match(a, b Port) Grade {
	sameNetwork := a.Network != "" && a.Network == b.Network
	samePosition := a.Position == b.Position

	switch {
	case sameNetwork && samePosition:
		return SameNetworkAndPosition
	case sameNetwork:
		return SameNetwork
	case samePosition:
		return SamePosition
	default:
		return Unrelated
	}
}

// Number returns the rail of each port of each host, counting from 0. It adds the hosts one by one. A port
// joins the existing rail that it matches best, except that two ports of one host never share a rail. A port
// that matches none starts a new rail. A host may list a port more than once.
func Number(hosts [][]Port) []map[Port]int {
	// Add the hosts with the most ports first, so that they define the rails. If two hosts with one port each
	// came first, their ports might be put on one rail, although a host with all its ports shows that these are
	// two rails.
	order := make([]int, len(hosts))
	distinct := make([][]Port, len(hosts))
	for host, ports := range hosts {
		order[host] = host
		for _, p := range ports {
			if !slices.Contains(distinct[host], p) {
				distinct[host] = append(distinct[host], p)
			}
		}
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(len(distinct[b]), len(distinct[a])) })

	var f fabric
	numbers := make([]map[Port]int, len(hosts))
	for _, host := range order {
		numbers[host] = f.add(distinct[host])
	}
	return numbers
}

// A rail remembers only its first port and the first of each network, so that a match takes constant time.
type rail struct {
	first     Port
	byNetwork map[string]Port
}

func (r rail) match(p Port) Grade {
	if member, ok := r.byNetwork[p.Network]; ok {
		return Match(p, member)
	}
	return Match(p, r.first)
}

// A fabric holds the rails of the hosts that have been added.
type fabric struct {
	rails []rail
}

// add adds the distinct ports of one host, and returns their rails.
func (f *fabric) add(ports []Port) map[Port]int {
	numbers := f.match(ports)
	for _, p := range ports {
		if _, matched := numbers[p]; !matched {
			numbers[p] = len(f.rails)
			f.rails = append(f.rails, rail{first: p, byNetwork: map[string]Port{}})
		}

		members := f.rails[numbers[p]].byNetwork
		if _, known := members[p.Network]; !known {
			members[p.Network] = p
		}
	}
	return numbers
}

// match pairs ports with existing rails, starting with the best matches.
func (f *fabric) match(ports []Port) map[Port]int {
	numbers := map[Port]int{}
	taken := make([]bool, len(f.rails))
	for grade := SameNetworkAndPosition; grade > Unrelated; grade-- {
		for _, p := range ports {
			if _, matched := numbers[p]; matched {
				continue
			}
			for i, r := range f.rails {
				if !taken[i] && r.match(p) == grade {
					numbers[p] = i
					taken[i] = true
					break
				}
			}
		}
	}
	return numbers
}
