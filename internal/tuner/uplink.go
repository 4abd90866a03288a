package tuner

import "strings"

// An Uplink describes one level of the network above the hosts, such as the racks, by the ranks that
// share the link out of its busiest domain.
type Uplink struct {
	// Ranks is the number of ranks in the largest domain.
	Ranks int
	// Exits is the largest number of times that a walk in rank order leaves one domain.
	Exits int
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
		var u Uplink
		ranks, exits := map[string]int{}, map[string]int{}
		for rank, d := range domains {
			ranks[d]++
			if domains[(rank+1)%len(domains)] != d {
				exits[d]++
			}
			u.Ranks, u.Exits = max(u.Ranks, ranks[d]), max(u.Exits, exits[d])
		}
		if u.Exits > 0 {
			uplinks = append(uplinks, u)
		}
	}
}
