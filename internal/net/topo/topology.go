package topo

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/transport"
)

// Topology describes the RDMA ports and GPUs of a host. Its methods perform no I/O, so a Topology
// that was saved as JSON reproduces that host's NIC assignment on any machine.
type Topology struct {
	Ports []Port      `json:"ports"`          // ordered by name
	GPUs  []PCIDevice `json:"gpus,omitempty"` // NVIDIA GPUs, ordered by address
	// NUMADistances[i][j] is the distance between two NUMA nodes, as printed by numactl -H.
	NUMADistances [][]int `json:"numa_distances,omitempty"`
	// File is the NCCL topology file that was applied, if any.
	File string `json:"file,omitempty"`
	// FileWarning is the reason why the topology file of NCCL was ignored, or nil.
	FileWarning error `json:"-"`
}

// PCIDevice is the location of a GPU or NIC.
type PCIDevice struct {
	Address string `json:"address,omitempty"` // such as "0000:07:00.0"; empty for a software device
	// Path names the host bridge and then each PCI switch on the way to the device.
	Path []string `json:"path,omitempty"`
	NUMA int      `json:"numa"` // NUMA node, or -1 if unknown
	// OnGrace reports that the root port is NVIDIA's. A Grace CPU reaches its GPUs through NVLink-C2C.
	OnGrace bool `json:"on_grace,omitempty"`
}

// Port describes a port of an RDMA device.
type Port struct {
	Device   string    `json:"device"` // device name, such as "mlx5_0"
	Number   int       `json:"number"` // port number, starting at 1
	PCI      PCIDevice `json:"pci"`
	Firmware string    `json:"firmware,omitempty"`
	Ethernet bool      `json:"ethernet,omitempty"` // the link layer is Ethernet (RoCE)
	State    string    `json:"state,omitempty"`    // such as "ACTIVE" or "DOWN"
	Rate     float64   `json:"gbit_per_s"`         // link rate per direction in Gbit/s, or 0 if unknown
	MTU      int       `json:"mtu,omitempty"`      // active MTU in bytes, or 0 if the port is unusable
	// PhysicalFunction is the PCI address of the function whose link an SR-IOV virtual function shares.
	// It is empty for any other device.
	PhysicalFunction string `json:"physical_function,omitempty"`
	// NetDevice is the associated network interface. It is empty for InfiniBand.
	NetDevice string `json:"net_device,omitempty"`
	// Network is the IP subnet of GID on Ethernet, such as "10.9.0.0/24". On InfiniBand it is the
	// subnet prefix and the subnet manager's LID. Ports on one network are assumed to reach each other.
	// A port that is down has the network that it was on, if that is still known.
	// An address whose subnet is unknown is a network of its own, such as "10.9.0.1/32".
	Network string `json:"network,omitempty"`
	// Position is the port's physical place in the compute fabric of its host, usually the index of its GPU.
	// It is set only in the results of the methods of [Topology].
	Position int `json:"position,omitempty"`
	// GIDIndex is the GID table entry that connections use, and GID is its address. The default on
	// Ethernet is a routable RoCE v2 entry, preferably of this network namespace, and then IPv4.
	GIDIndex int        `json:"gid_index,omitempty"`
	GID      netip.Addr `json:"gid,omitzero"`
	// PKeyIndex is the entry of the partition key table that connections use.
	PKeyIndex uint16 `json:"pkey_index,omitempty"`
	// Unusable is the reason why the port cannot be used, or empty if it can.
	Unusable string `json:"unusable,omitempty"`
	// Requested and Excluded report whether Config.Devices names the port for use or rules it out.
	Requested bool `json:"requested,omitempty"`
	Excluded  bool `json:"excluded,omitempty"`

	MaxMessage int `json:"-"` // in bytes
}

// String returns "device:number", the format used in Config.Devices.
func (p Port) String() string { return fmt.Sprintf("%s:%d", p.Device, p.Number) }

// Usable reports whether p can be used.
func (p Port) Usable() bool { return p.Unusable == "" }

// checkMessageSize returns an error if the driver allows no messages, as older drivers of Azure's MANA NICs do.
func (p Port) checkMessageSize() error {
	if p.MaxMessage == 0 {
		return errors.New("its driver reports a largest message of 0 bytes; update the driver, or use TCP on this NIC")
	}
	return nil
}

// down reports whether p is unusable because it has no link.
func (p Port) down() bool { return !p.Usable() && p.State != stateActive }

// configured reports whether p is usable or is known to have been on a network.
func (p Port) configured() bool { return p.Usable() || p.Network != "" }

// FilterPorts returns a new slice with the ports for which keep returns true.
func FilterPorts(ports []Port, keep func(Port) bool) []Port {
	var kept []Port
	for _, p := range ports {
		if keep(p) {
			kept = append(kept, p)
		}
	}
	return kept
}

// FormatPorts lists ports for an error message, with the reason for each that cannot be used.
func FormatPorts(ports []Port) string {
	var all []string
	for _, p := range ports {
		switch {
		case p.Unusable != "":
			all = append(all, fmt.Sprintf("%v (%s)", p, p.Unusable))
		case p.Excluded:
			all = append(all, fmt.Sprintf("%v (excluded by Config.Devices or RINGO_IB_HCA)", p))
		default:
			all = append(all, p.String())
		}
	}
	return strings.Join(all, ", ")
}

// Distance classifies the path between a GPU and a NIC, with the names of nvidia-smi topo -m.
type Distance int

// Known distances are in increasing order.
const (
	DistanceUnknown Distance = iota // one of the devices has no known PCI location
	DistanceLOC                     // the same device; as a limit, it rules out every NIC
	DistancePIX                     // one PCI switch
	DistancePXB                     // several PCI switches, but no host bridge
	DistancePHB                     // a host bridge
	DistanceNODE                    // several host bridges of one NUMA node
	DistanceSYS                     // the interconnect between NUMA nodes
)

var distanceNames = []string{"unknown", "LOC", "PIX", "PXB", "PHB", "NODE", "SYS"}

// String returns a name such as "PIX".
func (d Distance) String() string {
	if d < 0 || d > DistanceSYS {
		return fmt.Sprintf("Distance(%d)", int(d))
	}
	return distanceNames[d]
}

// MarshalText returns the name of d.
func (d Distance) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText parses a name, ignoring case.
func (d *Distance) UnmarshalText(text []byte) error {
	i := slices.IndexFunc(distanceNames, func(name string) bool { return strings.EqualFold(name, string(text)) })
	if i < 0 {
		known := distanceNames[DistanceLOC:]
		return fmt.Errorf("unknown PCI distance %q; want one of %s", text, strings.Join(known, ", "))
	}
	*d = Distance(i)
	return nil
}

// Distance returns the distance from the GPU with the given PCI address to p.
func (t *Topology) Distance(gpu string, p Port) Distance {
	if i := t.gpuIndex(gpu); i >= 0 {
		return t.GPUs[i].distance(p.PCI)
	}
	return DistanceUnknown
}

// gpuIndex returns the index in t.GPUs of the GPU with the given PCI address, or -1.
func (t *Topology) gpuIndex(address string) int {
	return slices.IndexFunc(t.GPUs, func(d PCIDevice) bool { return strings.EqualFold(d.Address, address) })
}

// distance classifies the path between two devices by the part of their Paths that they share.
func (d PCIDevice) distance(other PCIDevice) Distance {
	a, b := d.Path, other.Path
	if len(a) == 0 || len(b) == 0 {
		return DistanceUnknown
	}

	sameHostBridge := a[0] == b[0]
	bothBelowSwitches := len(a) > 1 && len(b) > 1
	sameTopSwitch := sameHostBridge && bothBelowSwitches && a[1] == b[1]
	nodesKnown := d.NUMA >= 0 && other.NUMA >= 0

	switch {
	case sameTopSwitch && slices.Equal(a, b):
		return DistancePIX
	case sameTopSwitch:
		return DistancePXB
	case nodesKnown && d.NUMA != other.NUMA:
		return DistanceSYS
	case sameHostBridge:
		return DistancePHB
	default:
		return DistanceNODE
	}
}

// Firmware reports these NUMA distances.
const (
	localDistance  = 10 // within a node
	remoteDistance = 20 // at least this much between CPU sockets
)

// numaDistance returns the distance from the nearest of nodes to target. Unknown nodes count as local.
func (t *Topology) numaDistance(nodes []int, target int) int {
	if len(nodes) == 0 || target < 0 {
		return localDistance
	}

	var distances []int
	for _, node := range nodes {
		if node == target || node < 0 {
			return localDistance
		}

		distance := remoteDistance
		if node < len(t.NUMADistances) && target < len(t.NUMADistances[node]) {
			distance = t.NUMADistances[node][target]
		}
		distances = append(distances, distance)
	}
	return slices.Min(distances)
}

// OnGrace reports whether the GPU with the given PCI address is attached to a Grace CPU.
func (t *Topology) OnGrace(gpu string) bool {
	i := t.gpuIndex(gpu)
	return i >= 0 && t.GPUs[i].OnGrace
}

// DefaultGPUDirectLevel returns the distance up to which GPUDirect RDMA is expected to be fast. As in NCCL
// (PATH_P2C in src/graph/paths.cc), that includes the NICs of a CPU that has a C2C link to the GPU.
func (t *Topology) DefaultGPUDirectLevel(gpu string) Distance {
	if t.OnGrace(gpu) {
		return DistanceNODE
	}
	return DistancePXB
}

// CheckGPUDirect returns an error if the GPU is known to be farther from p than limit.
// DistanceUnknown selects the default.
func (t *Topology) CheckGPUDirect(gpu string, p Port, limit Distance) error {
	isExplicit := limit != DistanceUnknown
	if !isExplicit {
		limit = t.DefaultGPUDirectLevel(gpu)
	}
	if limit == DistanceLOC {
		return &transport.GPUDirectError{
			Cause:  string(cause.GPUDirectDisabled),
			Detail: fmt.Sprintf("GPUDirect RDMA is disabled by the level %v (RINGO_NET_GDR_LEVEL)", limit),
			Fix:    "unset RINGO_NET_GDR_LEVEL to use GPUDirect RDMA",
		}
	}

	farthest := limit
	if limit == DistancePHB {
		farthest = DistanceNODE // as in NCCL, this level covers the NUMA node
	}
	if d := t.Distance(gpu, p); d > farthest {
		fix := "none is needed if the GPU has no NIC on its PCI switch"
		if isExplicit {
			fix = "none is needed if the limit is intended"
		}
		return &transport.GPUDirectError{
			Cause: string(cause.GPUDirectDistance),
			Detail: fmt.Sprintf("the PCI distance from GPU %s to %v is %v, but GPUDirect RDMA is limited to %v; "+
				"check allreduce.Config.Device, set RINGO_TOPO_FILE in a virtual machine, or set RINGO_NET_GDR_LEVEL=%v",
				gpu, p, d, limit, d),
			Fix: fix,
		}
	}
	return nil
}
