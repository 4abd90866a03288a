package tuner

import "math"

// A NIC is the network interface that a rank sends and receives through.
type NIC struct {
	// ID is unique in the group and less than the world size. Ranks with the same ID share the NIC.
	ID int
	// PSPerByte is the inverse link rate in picoseconds per byte, or 0 to use the profile's.
	PSPerByte int64
}

// NewNIC returns a NIC with a link rate in Gbit/s, which is 0 if it is unknown.
func NewNIC(id int, gbitPerS float64) NIC {
	if !(gbitPerS > 0) {
		return NIC{ID: id}
	}
	return NIC{id, int64(min(math.Ceil(8000/gbitPerS), maxPS))}
}

// Rails returns the NIC of each rank if ranks are consecutive and those of a host are spread evenly
// over nicsPerHost NICs.
func Rails(ranksPerHost []int, nicsPerHost int, gbitPerS float64) (nics []NIC) {
	for _, ranks := range ranksPerHost {
		first := len(nics)
		for i := range ranks {
			nics = append(nics, NewNIC(first+i*min(nicsPerHost, ranks)/ranks, gbitPerS))
		}
	}
	return nics
}

// nicLevel returns the level of the NICs, at the rate of the slowest one, and the most NICs that one
// host uses. The rate is 0 if it is unknown.
func nicLevel(q *Query, hosts [][]int) (l level, rails int64) {
	l = level{domains: make(Uplink, q.Ranks), links: 1}
	used := make([]bool, q.Ranks)
	for host, ranks := range hosts {
		count := int64(0)
		for _, rank := range ranks {
			nic := NIC{ID: host}
			if q.NICs != nil {
				nic = q.NICs[rank]
			}
			if !used[nic.ID] {
				count++
			}
			l.domains[rank], l.psPerByte, used[nic.ID] = nic.ID, max(l.psPerByte, nic.PSPerByte), true
		}
		rails = max(rails, count)
	}
	return l, rails
}
