package tuner

import "strings"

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
func Uplinks(locations []string) (uplinks []Uplink) {
	for depth := 1; ; depth++ {
		domains, found := make([]string, len(locations)), false
		for rank, location := range locations {
			parts := strings.Split(location, "/")
			last := parts[len(parts)-1]
			if level, _, named := strings.Cut(last, "="); !named || level == "node" {
				parts = parts[:len(parts)-1]
			}
			found = found || len(parts) >= depth
			domains[rank] = strings.Join(parts[:min(depth, len(parts))], "/")
		}
		if !found {
			return uplinks
		}
		u, index := make(Uplink, len(domains)), map[string]int{}
		for rank, d := range domains {
			if _, ok := index[d]; !ok {
				index[d] = len(index)
			}
			u[rank] = index[d]
		}
		if len(index) > 1 {
			uplinks = append(uplinks, u)
		}
	}
}
