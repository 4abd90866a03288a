package placement

import (
	"math"
	"strings"
)

// SetDefaultCosts marks levels as Assumed and gives them costs that serve only to rank placements:
// 10 GB/s within a node and a 10 Gbit/s NIC. Each further level adds 10 µs and halves the bandwidth.
// Levels that follow the node and whose names start with "accelerator" become NVLink domains. These
// and their nodes get 900 GB/s, with 400 Gbit/s NICs.
func SetDefaultCosts(levels []Level) {
	nic := 1
	for nic < len(levels)-1 && strings.HasPrefix(levels[nic].Name, "accelerator") {
		nic++
	}

	local, network := 10.0, 1.25
	if nic > 1 {
		local, network = 900, 50
	}

	for i := range levels {
		l := &levels[i]
		l.Assumed = true
		l.NVLink = 0 < i && i < nic

		if i < nic {
			l.LatencyUS = 5
			l.GBPerS = local
		} else {
			hops := float64(i - nic)
			l.LatencyUS = 20 + 10*hops
			l.GBPerS = network / math.Pow(2, hops)
		}
	}
}
