package bootstrap

import (
	"cmp"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/placement"
)

// resolveLocations returns the location of each rank.
//
// A rank keeps the location that it has reported, unless another rank of its node or the profile knows more. For
// example, a rank that reports "zone=a" gets "zone=a/rack=r1" from a rank on the same machine. It would not get
// "zone=b/rack=r1" or "rack=r1", because it never loses an element that it has reported.
// Giving all ranks of a node the location with the most levels would silently override what the user has set.
//
// A name is unique only within the enclosing domain. The locations "zone=a/rack=r1" and "zone=b/rack=r1" are two
// racks, and "zone=a/node=n1" and "zone=b/node=n1" are two nodes.
func (cs *Connections) resolveLocations() []string {
	locations := make([]string, len(cs.members))
	for rank := range locations {
		locations[rank] = cs.members[rank].Location
	}

	for _, ranks := range groupRanks(cs.members, (*member).machine) {
		shareDetails(locations, ranks)
	}

	// The pods of a Kubernetes node are separate machines, but they have the same node name and the same kernel.
	type node struct{ name, kernel string }
	ranksOn := map[node][]int{}
	for rank, m := range cs.members {
		if name := lookupName(locations[rank], m.Host); name != "" {
			n := node{name, m.CPUs.Kernel}
			ranksOn[n] = append(ranksOn[n], rank)
		}
	}
	for _, ranks := range ranksOn {
		shareDetails(locations, ranks)
	}

	if t := cs.Profile.Topology; t != nil {
		cs.addMeasured(locations, t)
	}
	return locations
}

// addMeasured adds to each of locations what t knows about the rank's node.
func (cs *Connections) addMeasured(locations []string, t *placement.Topology) {
	measured := map[string]string{} // by node name
	for _, node := range t.Nodes() {
		measured[node.Name] = t.Location(node)
	}

	// If several nodes have the same name, t does not say which of them it has measured.
	repeated := repeatedNames(cs.members, locations)
	for rank, location := range locations {
		name := lookupName(location, cs.members[rank].Host)
		if measured[name] != "" && !repeated[name] {
			locations[rank] = withMeasured(location, measured[name])
		}
	}
}

// shareDetails gives each of ranks the most detailed version of its location that any of them has.
func shareDetails(locations []string, ranks []int) {
	var known []string
	for _, rank := range ranks {
		known = append(known, locations[rank])
	}
	slices.Sort(known)
	known = slices.Compact(known)

	for _, rank := range ranks {
		locations[rank] = mostDetailed(locations[rank], known)
	}
}

// mostDetailed returns the candidate that adds the most to location. It returns location itself if the candidates
// disagree on what to add, as "zone=a/node=n1" and "zone=b/node=n1" do for "node=n1".
func mostDetailed(location string, candidates []string) string {
	best := location
	for _, candidate := range candidates {
		if includes(candidate, best) {
			best = candidate
		}
	}

	for _, candidate := range candidates {
		if includes(candidate, location) && !includes(best, candidate) {
			return location
		}
	}
	return best
}

// includes reports whether the location detailed has all elements of location, in the same order. An element without a
// name, such as "zone=", says nothing. A pod reports it if its zone is unknown.
func includes(detailed, location string) bool {
	for element := range strings.SplitSeq(location, "/") {
		if element == "" || strings.HasSuffix(element, "=") {
			continue
		}

		for next := ""; next != element; {
			if detailed == "" {
				return false
			}
			next, detailed, _ = strings.Cut(detailed, "/")
		}
	}
	return true
}

// withMeasured returns the location that a profile has for a node, or the reported location if the profile lacks any of
// its elements.
//
// The region and the zone are exceptions. Kubernetes pods know them even if they know nothing else, whereas a profile may
// have only racks. The reported "zone=a/node=n3" and the measured "rack=r7/node=n3" thus give "zone=a/rack=r7/node=n3".
func withMeasured(reported, measured string) string {
	outer := ""
	for _, level := range []string{"region", "zone"} {
		if placement.Domain(measured, level) != "" {
			break
		}
		outer = cmp.Or(placement.Domain(reported, level), outer)
	}
	if outer != "" {
		measured = outer + "/" + measured
	}

	if includes(measured, reported) {
		return measured
	}
	return reported
}

// repeatedNames returns the node names that occur at more than one place, given the location of each member.
func repeatedNames(members []member, locations []string) map[string]bool {
	repeated := map[string]bool{}
	placeOf := map[string]string{}
	for rank, location := range locations {
		name := nodeName(location, members[rank].Host)
		place := cmp.Or(placement.Domain(location, "node"), location) // without the levels within the node
		if earlier, seen := placeOf[name]; seen && earlier != place {
			repeated[name] = true
		}
		placeOf[name] = place
	}
	return repeated
}

// lookupName returns the node name by which a rank finds details of its location on other machines and in the profile.
// The host name serves only a rank that has no location at all. The result is "" if a location names no node.
func lookupName(location, host string) string {
	if location == "" {
		return host
	}
	return nodeName(location, "")
}

// nodeName returns the name of the node in location, or else host. The two differ in a Kubernetes pod.
func nodeName(location, host string) string {
	node := placement.Domain(location, "node") // ends in "node=NAME"
	if node == "" {
		return host
	}
	return node[strings.LastIndexByte(node, '=')+1:]
}
