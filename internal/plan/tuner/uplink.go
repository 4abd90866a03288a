package tuner

import (
	"strconv"
	"strings"
)

// An Uplink describes one level of the network, such as the racks. It holds the index of each rank's
// domain. The ranks of a domain share its link to the others.
type Uplink []int

// A Tier is a level of the network whose costs are known.
type Tier struct {
	Domains   []int   // as in an Uplink
	LatencyUS float64 // of a message between two domains, in microseconds
	GBPerS    float64 // of each domain's link, in 10^9 bytes per second
}

// Uplinks returns the levels at which the ranks are in more than one domain. locations holds a path
// such as "block=b1/rack=r7/node=n3" for each rank, or "" if it is unknown.
func Uplinks(locations []string) []Uplink {
	paths := make([][]string, len(locations))
	levels := 0
	for rank, location := range locations {
		paths[rank], _ = splitNode(location)
		levels = max(levels, len(paths[rank]))
	}

	var uplinks []Uplink
	for depth := 1; depth <= levels; depth++ {
		if u, domains := groupByPrefix(paths, depth); domains > 1 {
			uplinks = append(uplinks, u)
		}
	}
	return uplinks
}

// sharedNodes returns the node of each rank, if several hosts run on one node, as the pods of a Kubernetes node
// do. It returns nil if every host has a node to itself, or if all are on the same node. locations is as for
// Uplinks, or nil. A host whose location names no node counts as a node of its own.
//
// Such hosts share the node's NIC. The kernel's boot ID would not reveal that, because containers that have
// NICs of their own also share a boot ID.
func sharedNodes(locations []string, hosts [][]int) Uplink {
	if locations == nil {
		return nil
	}

	paths := make([][]string, len(locations))
	for host, ranks := range hosts {
		location := locations[ranks[0]]
		path := []string{"node", location}
		if _, node := splitNode(location); node == "" {
			path = []string{"host", strconv.Itoa(host)}
		}
		for _, rank := range ranks {
			paths[rank] = path
		}
	}

	u, nodes := groupByPrefix(paths, 2)
	if nodes == 1 || nodes == len(hosts) {
		return nil
	}
	return u
}

// splitNode splits a location into the levels above the node and the node's name. The last element of the path
// is the node if it has the form "node=n3" or just "n3". If it names another level, as in "rack=r7", the node's
// name is "".
func splitNode(location string) (above []string, node string) {
	path := strings.Split(location, "/")
	last := len(path) - 1
	level, domain, named := strings.Cut(path[last], "=")
	switch {
	case !named:
		return path[:last], path[last]
	case level == "node":
		return path[:last], domain
	}
	return path, ""
}

// groupByPrefix puts the ranks whose paths agree in the first depth levels into one domain. It
// numbers the domains in order of appearance.
func groupByPrefix(paths [][]string, depth int) (u Uplink, domains int) {
	u = make(Uplink, len(paths))
	numbers := map[string]int{}
	for rank, path := range paths {
		prefix := strings.Join(path[:min(depth, len(path))], "/")
		if _, ok := numbers[prefix]; !ok {
			numbers[prefix] = len(numbers)
		}
		u[rank] = numbers[prefix]
	}
	return u, len(numbers)
}
