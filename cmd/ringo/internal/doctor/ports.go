package doctor

import (
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/cmd/internal/counters"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/report/cause"
)

// rails returns the RDMA ports that the rank can be assigned.
func (k *Rank) rails() []topo.Port {
	rails, _ := k.Topology.Rails() // checkPorts reports why there are none
	return rails
}

// port returns the rank's RDMA port, or the zero Port.
func (k *Rank) port() topo.Port {
	if i := slices.IndexFunc(k.Topology.Ports, func(p topo.Port) bool { return p.String() == k.NIC }); i >= 0 {
		return k.Topology.Ports[i]
	}
	return topo.Port{}
}

// maxRDMAMTU is the largest MTU that InfiniBand and RoCE support.
const maxRDMAMTU = 4096

// hasSoftwareNIC reports whether the rank's RDMA port belongs to a driver such as Soft-RoCE.
func (k *Rank) hasSoftwareNIC() bool {
	p := k.port()
	return p.Device != "" && p.PCI.Address == ""
}

func (r *Report) checkPorts(k *Rank) {
	rails := k.rails()
	for _, p := range k.Topology.Ports {
		switch {
		case p.Excluded: // on purpose
		case p.Unusable != "":
			code := portUnused
			if k.needs(p) {
				code = cause.PortDown
			}
			avoid := "exclude it with RINGO_IB_HCA=^" + p.String()
			if len(rails) == 0 {
				avoid = "do without RDMA by setting RINGO_TRANSPORT=shm,tcp"
			}
			r.add(code, fmt.Sprintf("RDMA port %v is unusable: %s", p, p.Unusable),
				"check the cable, the subnet manager and /dev/infiniband, or "+avoid, k.Rank)
		case !containsPort(rails, p):
			r.add(portUnused, fmt.Sprintf("RDMA port %v (%g Gbit/s) is not used because it is not on the compute fabric", p, p.Rate),
				"none is needed for a storage or management port; otherwise check its cable, or list all ports in RINGO_IB_HCA", k.Rank)
		case p.Ethernet && p.MTU > 0 && p.MTU < maxRDMAMTU:
			r.add(smallMTU, fmt.Sprintf("RoCE uses an MTU of %d instead of %d", p.MTU, maxRDMAMTU),
				"raise the Ethernet MTU to at least 4200 on all hosts and switches", k.Rank)
		}
	}
}

// needs reports whether an unusable port is meant to work. Spare ports are often not cabled, and containers
// see ports that belong to others.
func (k *Rank) needs(p topo.Port) bool {
	switch {
	case p.Requested:
		return true
	case len(k.rails()) == 0: // there are no rails to compare it with, so any port with a link counts
		return p.State != "DOWN"
	default:
		return containsPort(k.Topology.FailedPorts(), p)
	}
}

func containsPort(ports []topo.Port, p topo.Port) bool {
	return slices.ContainsFunc(ports, func(q topo.Port) bool { return q.String() == p.String() })
}

// leavesUnused reports whether the job cannot use the named port, such as an excluded or a storage port.
func (k *Rank) leavesUnused(name string) bool {
	isRail := slices.ContainsFunc(k.rails(), func(p topo.Port) bool { return p.String() == name })
	return !isRail && name != k.NIC
}

const checkCable = "check the port's cable, transceiver and switch port"

// checkCounters reports the error counters of the ports. Only an increase during the tests shows that a fault
// still exists.
func (r *Report) checkCounters(k *Rank) {
	for _, c := range k.Counters {
		text := fmt.Sprintf("%s counted %s during the tests: %s", c.Device, c.Name, c.Meaning)
		switch {
		case k.leavesUnused(c.Device):
			r.add(portUnused, text, "none is needed for this job, which does not use the port", k.Rank)
		case counters.IsFault(c.Name):
			r.add(portErrors, text, checkCable, k.Rank)
		default:
			r.add(congestion, text, "if bandwidth is low, check the fabric's flow control, RINGO_IB_TC and RINGO_IB_SL", k.Rank)
		}
	}

	for _, c := range k.PastErrors {
		text := fmt.Sprintf("%s had counted %s %d times before the tests: %s", c.Device, c.Name, c.Count, c.Meaning)
		r.add(pastPortErrors, text, "if the count rises under load or has reached its maximum, "+checkCable, k.Rank)
	}
}
