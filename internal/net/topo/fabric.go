package topo

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
)

// This file tells the compute fabric of a host from its storage and management networks. A port that is down
// still counts as part of its fabric, so that a failure does not change the answer. Otherwise one failed port
// could make the storage network look like the better fabric, and move a rank there.
//
// Sending a probe through every port would not find the fabric, because a storage network passes that test
// too. It would also make every Join wait for a retransmission timeout on the ports that reach nothing.

// ErrNoDevice means that the host has no RDMA port.
var ErrNoDevice = errors.New("no RDMA device found")

// Rails returns the ports that Assign chooses from, or an error that explains why there are none.
// They are the requested ports or, by default, the usable ports of the compute fabric. That is the set
// of ports with one link layer and rate that has the highest total rate, after leaving out:
//
//   - SR-IOV functions of a port that is already included or down;
//   - ports that are farther from every GPU than the others; and
//   - the ports of a subnet that is unlike the others, such as one with two ports next to one with eight.
//
// Ports below the PCI switches of GPUs are preferred to any number of others that are no faster.
//
// The result is ordered by [Port.Position]. It has at most 100 ports, the number that fits into a
// handshake message.
func (t *Topology) Rails() ([]Port, error) {
	ports, err := t.ComputePorts()
	return FilterPorts(ports, Port.Usable), err
}

// FailedPorts returns the ports of the compute fabric that are down. It omits those that appear to be spare
// or to belong to another network, and returns nil if [Topology.Rails] fails.
func (t *Topology) FailedPorts() []Port {
	ports, _ := t.ComputePorts()
	return FilterPorts(ports, Port.down)
}

// ComputePorts is like Rails, but keeps the ports that are down in their places.
func (t *Topology) ComputePorts() ([]Port, error) {
	if len(t.Ports) == 0 {
		return nil, ErrNoDevice
	}

	// Ports that are unusable for other reasons usually belong to another container.
	ports := FilterPorts(t.Ports, func(p Port) bool { return !p.Excluded && (p.Usable() || p.down()) })
	if !slices.ContainsFunc(ports, Port.Usable) {
		return nil, fmt.Errorf("no usable RDMA port: %s", FormatPorts(t.Ports))
	}
	slices.SortStableFunc(ports, t.comparePlaces) // so that no tie is broken by name
	if !ports[0].Requested {                      // if one remaining port is requested, all are
		ports = t.bestFabric(physicalPorts(ports)).ports
	}

	restoreNetworks(ports)
	t.setPositions(ports)
	ports = ports[:min(len(ports), maxRails)]
	if !slices.ContainsFunc(ports, Port.Usable) {
		return nil, fmt.Errorf("no usable RDMA port in the compute fabric; set RINGO_IB_HCA to use another: %s", FormatPorts(t.Ports))
	}
	return ports, nil
}

// restoreNetworks fills in the network of ports that are down and no longer report one. It does so only if
// all other ports are on a single network, which the failed ports are then assumed to share.
func restoreNetworks(ports []Port) {
	configured := FilterPorts(ports, Port.configured)
	if len(portsByNetwork(configured)) == 1 {
		for i := range ports {
			ports[i].Network = configured[0].Network
		}
	}
}

// setPositions sorts ports by their physical place and sets their Position. It skips the positions of GPUs
// that have no port in the list. For example, with one port per GPU, the port next to GPU 5 gets position 5
// even in a container that has only this port. That works because a container sees all GPUs of the host in
// sysfs.
func (t *Topology) setPositions(ports []Port) {
	slices.SortStableFunc(ports, t.comparePlaces)

	stride := t.portsPerGPU(ports)
	next := 0
	for i, p := range ports {
		ports[i].Position = max(next, stride*t.nearestGPU(p))
		next = ports[i].Position + 1
	}
}

// portsPerGPU returns the largest number of ports per GPU, but at least 1. GPUs that are equally close to
// some ports divide those ports among them.
func (t *Topology) portsPerGPU(ports []Port) int {
	most := 1
	for i := range t.GPUs {
		near := FilterPorts(ports, func(p Port) bool { return t.nearestGPU(p) == i })
		if len(near) == 0 {
			continue
		}

		// nearestGPU gives all ports of a PCI switch to its first GPU, so divide them among the GPUs there.
		sharing := 0
		for _, gpu := range t.GPUs {
			if t.gpuTier(near[0], gpu) == t.tierOfNearestGPU(near[0]) {
				sharing++
			}
		}
		most = max(most, len(near)/sharing)
	}
	return most
}

// comparePlaces orders ports by their physical place. A virtual function is where its physical function is.
// Addresses decide only between the functions of one port, and between software devices.
func (t *Topology) comparePlaces(a, b Port) int {
	return cmp.Or(
		cmp.Compare(t.nearestGPU(a), t.nearestGPU(b)),
		cmp.Compare(a.PCI.NUMA, b.PCI.NUMA),
		slices.Compare(a.PCI.Path, b.PCI.Path),
		cmp.Compare(cmp.Or(a.PhysicalFunction, a.PCI.Address), cmp.Or(b.PhysicalFunction, b.PCI.Address)),
		cmp.Compare(a.Number, b.Number),
		a.GID.Compare(b.GID),
	)
}

// nearestGPU returns the index of the first GPU among those nearest to p, or len(t.GPUs) if there is none on
// its CPU socket.
func (t *Topology) nearestGPU(p Port) int {
	nearest := len(t.GPUs)
	shortest := DistanceSYS + 1
	for i, gpu := range t.GPUs {
		if d := gpu.distance(p.PCI); d < shortest && t.gpuTier(p, gpu) <= tierSocket {
			nearest = i
			shortest = d
		}
	}
	return nearest
}

// physicalPorts keeps only one port for each physical link. With SR-IOV, several PCI functions share a link.
// It keeps the physical function if that is among ports, and otherwise the first usable virtual function.
func physicalPorts(ports []Port) []Port {
	type link struct {
		address string
		number  int
	}

	// Mark the link at each port's own PCI address as taken, to exclude the virtual functions that share it.
	taken := map[link]bool{}
	for _, p := range ports {
		taken[link{p.PCI.Address, p.Number}] = true
	}

	// Without the physical function, any usable virtual one is better than one that is down.
	var kept []Port
	for _, p := range slices.Concat(FilterPorts(ports, Port.Usable), FilterPorts(ports, Port.down)) {
		if p.PhysicalFunction != "" {
			shared := link{p.PhysicalFunction, p.Number}
			if taken[shared] {
				continue
			}
			taken[shared] = true
		}
		kept = append(kept, p)
	}
	return kept
}

// A fabric is a candidate for the compute fabric. Its usable ports have the same link layer and rate.
type fabric struct {
	ethernet  bool
	rate      float64 // of one port
	onSwitch  bool    // it has ports below the PCI switches of GPUs
	ports     []Port
	available bool // one of the ports is usable
}

// bestFabric returns the best of the fabrics that ports belong to.
func (t *Topology) bestFabric(ports []Port) fabric {
	var best fabric
	for _, p := range FilterPorts(ports, Port.configured) {
		f := t.fabricOf(p, ports)
		if !f.available && !f.onSwitch {
			continue // nothing suggests that this dead network is the compute fabric
		}
		if best.ports == nil || f.betterThan(best) {
			best = f
		}
	}
	return best
}

// fabricOf returns the fabric with the link layer and rate of p, with its members among ports.
func (t *Topology) fabricOf(p Port, ports []Port) fabric {
	// Many NICs report a meaningless rate while they are down, so a port that is down matches any rate.
	alike := FilterPorts(ports, func(q Port) bool { return q.Ethernet == p.Ethernet && (q.Rate == p.Rate || q.down()) })
	members := FilterPorts(alike, Port.configured)

	// Keep only the members that are near a GPU and on a main network. Ports that are down and report a
	// different rate are ignored when computing the nearest tier.
	nearest := tierHost
	for _, q := range members {
		if q.Rate == p.Rate {
			nearest = min(nearest, t.tierOfNearestGPU(q))
		}
	}
	members = mainNetworks(t.nearGPUs(members, nearest))

	// A port that is down and has no known network was most likely never cabled. Count it as a failed member
	// only if it is next to a GPU that has fewer ports than another GPU.
	var failed []Port
	for _, q := range alike {
		if !q.configured() && t.fillsGap(q, members) {
			failed = append(failed, q)
		}
	}

	return fabric{
		ethernet:  p.Ethernet,
		rate:      p.Rate,
		onSwitch:  nearest == tierSwitch,
		ports:     append(members, failed...),
		available: slices.ContainsFunc(members, Port.Usable),
	}
}

func (f fabric) totalRate() float64 {
	return f.rate * float64(len(f.ports))
}

// betterThan prefers ports next to GPUs unless they are slower, then the higher total rate, then the
// faster ports, and then InfiniBand.
func (f fabric) betterThan(other fabric) bool {
	switch {
	case f.onSwitch && !other.onSwitch && f.rate >= other.rate:
		return true
	case other.onSwitch && !f.onSwitch && other.rate >= f.rate:
		return false
	case f.totalRate() != other.totalRate():
		return f.totalRate() > other.totalRate()
	case f.rate != other.rate:
		return f.rate > other.rate
	default:
		return !f.ethernet && other.ethernet
	}
}

// gpuTier returns what p has in common with gpu.
func (t *Topology) gpuTier(p Port, gpu PCIDevice) int {
	return t.tier(p, gpu, []int{gpu.NUMA})
}

// tierOfNearestGPU returns the lowest tier that p has for any GPU, or tierHost if there is no GPU.
func (t *Topology) tierOfNearestGPU(p Port) int {
	lowest := tierHost
	for _, gpu := range t.GPUs {
		lowest = min(lowest, t.gpuTier(p, gpu))
	}
	return lowest
}

// countNear returns the number of ports that are in the given tier of gpu, or nearer.
func (t *Topology) countNear(ports []Port, gpu PCIDevice, tier int) int {
	return len(FilterPorts(ports, func(p Port) bool { return t.gpuTier(p, gpu) <= tier }))
}

// nearGPUs returns the ports that are within the given tier of some GPU. If that leaves a GPU without a
// port on its CPU socket, it also keeps the ports of that socket that are on one of the same networks.
func (t *Topology) nearGPUs(ports []Port, tier int) []Port {
	isNear := func(p Port) bool { return t.tierOfNearestGPU(p) <= tier }
	near := FilterPorts(ports, isNear)
	networks := portsByNetwork(near)

	return FilterPorts(ports, func(p Port) bool {
		needsPort := func(gpu PCIDevice) bool {
			return t.gpuTier(p, gpu) <= tierSocket && t.countNear(near, gpu, tierSocket) == 0
		}
		return isNear(p) || (networks[p.Network] > 0 && slices.ContainsFunc(t.GPUs, needsPort))
	})
}

// mainNetworks leaves out the ports of networks that do not seem to belong to the compute fabric. A compute
// fabric is symmetric: whether it has one subnet, two, or one per port, each subnet has the same number of
// the host's ports.
//
// mainNetworks therefore groups the networks by their number of ports, and keeps the group that has the most
// ports in total, or all groups that tie. For example, it keeps eight subnets with one port each, and drops a
// ninth subnet with two ports.
func mainNetworks(ports []Port) []Port {
	sizeOf := portsByNetwork(ports)
	portsBySize := map[int]int{}
	for _, p := range ports {
		portsBySize[sizeOf[p.Network]]++
	}

	most := 0 // among the sizes that have a usable port
	for _, p := range FilterPorts(ports, Port.Usable) {
		most = max(most, portsBySize[sizeOf[p.Network]])
	}
	return FilterPorts(ports, func(p Port) bool { return portsBySize[sizeOf[p.Network]] >= most })
}

// portsByNetwork returns the number of ports on each network.
func portsByNetwork(ports []Port) map[string]int {
	counts := map[string]int{}
	for _, p := range ports {
		counts[p.Network]++
	}
	return counts
}

// fillsGap reports whether p is next to a GPU that lacks a port, which means that fewer of members are next
// to this GPU than next to some other GPU. A port is next to a GPU if it is below the GPU's PCI switch or, on
// a Grace system, on the GPU's CPU.
func (t *Topology) fillsGap(p Port, members []Port) bool {
	tier := tierSwitch
	if len(t.GPUs) > 0 && t.GPUs[0].OnGrace {
		tier = tierSocket
	}

	most := 0
	for _, gpu := range t.GPUs {
		most = max(most, t.countNear(members, gpu, tier))
	}
	return slices.ContainsFunc(t.GPUs, func(gpu PCIDevice) bool {
		return t.gpuTier(p, gpu) <= tier && t.countNear(members, gpu, tier) < most
	})
}

var digits = regexp.MustCompile(`[0-9]+`)

// CompareNatural orders embedded numbers by value, so that mlx5_2 precedes mlx5_10.
func CompareNatural(a, b string) int {
	return cmp.Compare(padNumbers(a), padNumbers(b))
}

// padNumbers adds leading zeros to the numbers in s, so that they have equal widths.
func padNumbers(s string) string {
	return digits.ReplaceAllStringFunc(s, func(number string) string {
		return fmt.Sprintf("%08s", number)
	})
}
