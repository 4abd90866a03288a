package tuner

import "math"

// A NIC is the network interface that a rank sends and receives through.
type NIC struct {
	// ID is unique in the group and less than the world size. Ranks with the same ID share the NIC.
	ID int
	// Rail is equal for the corresponding NICs of different hosts.
	Rail int
	// PSPerByte is the inverse link rate in picoseconds per byte, or 0 to use the profile's.
	PSPerByte int64
}

// NewNIC returns a NIC with a link rate in Gbit/s, which is 0 if it is unknown.
func NewNIC(id int, gbitPerS float64) NIC { return NIC{ID: id, PSPerByte: psPerByteAt(gbitPerS)} }

// psPerByteAt returns the inverse of a rate in Gbit/s, or 0 if that is unknown.
func psPerByteAt(gbitPerS float64) int64 {
	known := gbitPerS > 0 // false for NaN
	if !known {
		return 0
	}
	psPerByte := math.Ceil(8000 / gbitPerS) // at 1 Gbit/s, a bit takes 1000 ps
	return int64(min(psPerByte, maxPS))
}

// Rails returns the NIC of each rank if ranks are consecutive and those of a host are spread evenly
// over nicsPerHost NICs.
func Rails(ranksPerHost []int, nicsPerHost int, gbitPerS float64) []NIC {
	var nics []NIC
	for _, ranks := range ranksPerHost {
		// A host uses no more NICs than it has ranks, so IDs that start at its first rank are unique.
		firstRank := len(nics)
		used := min(nicsPerHost, ranks)
		for i := range ranks {
			indexInHost := i * used / ranks
			nics = append(nics, NewNIC(firstRank+indexInHost, gbitPerS))
		}
	}
	return nics
}

// railsOf returns the rail of each NIC.
func railsOf(nics []NIC) []int {
	var rails []int
	for _, nic := range nics {
		rails = append(rails, nic.Rail)
	}
	return rails
}

// nicLevel returns the level of the NICs, at the rate of the slowest one, and the most NICs that one
// host uses. The rate is 0 if it is unknown.
func nicLevel(q *Query, hosts [][]int) (l level, rails int64) {
	l = level{domains: make(Uplink, q.Ranks), links: 1}
	seen := make([]bool, q.Ranks) // by NIC
	for host, ranks := range hosts {
		var nicsOfHost int64
		for _, rank := range ranks {
			nic := NIC{ID: host}
			if q.NICs != nil {
				nic = q.NICs[rank]
			}

			l.domains[rank] = nic.ID
			l.psPerByte = max(l.psPerByte, nic.PSPerByte)
			if !seen[nic.ID] {
				seen[nic.ID] = true
				nicsOfHost++
			}
		}
		rails = max(rails, nicsOfHost)
	}
	return l, rails
}
