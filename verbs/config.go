package verbs

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/transport"
)

// Config selects and configures the RDMA devices. A field with the zero value is taken from the
// environment variable in its comment. docs/guides/rdma.md compares the variables with NCCL's.
type Config struct {
	// Control is the driver for the connections that set up and monitor queue pairs, usually
	// tcp.New(tcp.Config{}). Open requires it.
	Control transport.Driver
	// Devices (RINGO_IB_HCA) lists the devices ("mlx5_0") or ports ("mlx5_0:2") that are divided among
	// the ranks of a host. If the first entry starts with "^", it lists those to exclude instead. The
	// default is the compute fabric, whose ports "ringo devices" lists as rails.
	Devices []string
	// GIDIndex (RINGO_IB_GID_INDEX) selects an entry of the GID table, from 0 to 255. The default is 0
	// on InfiniBand and a routable RoCE v2 entry on Ethernet.
	GIDIndex *int
	// TrafficClass (RINGO_IB_TC) is the traffic class of RoCE packets, which switches use to recognize
	// lossless traffic. The default is 0.
	TrafficClass uint8
	// ServiceLevel (RINGO_IB_SL) is the InfiniBand service level, from 0 (the default) to 15.
	ServiceLevel uint8
	// PKeyIndex (RINGO_IB_PKEY) is the index of the partition key in the port's table. If it is 0 and the
	// variable is not set, each port uses the first partition of which it is a full member, or else index 0.
	PKeyIndex uint16
	// StrictOrdering (RINGO_IB_PCI_RELAXED_ORDERING=0) disables PCIe relaxed ordering, which is
	// otherwise requested for payload memory.
	StrictOrdering bool
	// CrossNIC (RINGO_CROSS_NIC) specifies which rails reach each other. The default is CrossNICSubnet.
	CrossNIC CrossNIC
	// GPUDirectLevel (RINGO_NET_GDR_LEVEL) is the greatest distance between a GPU and a NIC at which the NIC
	// accesses the GPU's memory directly. The values are those of nvidia-smi topo -m: "PIX", "PXB", "PHB",
	// "NODE" or "SYS". "LOC" disables GPUDirect RDMA.
	//
	// By default, the limit is "PXB", or "NODE" on a Grace CPU, and applies only to the NICs that are assigned
	// to the rank. A NIC that the rank uses only to reach a peer on another rail may then be at any distance. A
	// level that you set applies to all NICs.
	GPUDirectLevel string
	// TopologyFile (RINGO_TOPO_FILE) is an NCCL topology file that overrides the PCI locations in sysfs. Open
	// fails if it cannot be read. The default is NCCL_TOPO_FILE, or else
	// /var/run/nvidia-topologyd/virtualTopology.xml if it exists. A problem with those causes only a warning.
	TopologyFile string
}

// CrossNIC specifies whether NICs on different rails can reach each other (see the package documentation). If
// they can, two ranks on different rails each connect through their own NIC. If they cannot, one of the two
// ranks uses another NIC of its host, which is on the same rail as the peer's.
type CrossNIC uint8

// The comments give the values of RINGO_CROSS_NIC.
const (
	CrossNICSubnet CrossNIC = iota + 1 // 2: if the rails are in the same subnet
	CrossNICNever                      // 0: for isolated rails that look like one subnet
	CrossNICAlways                     // 1: for subnets with routes between them
)

// settings validates c, and completes it from the environment and the defaults.
func (c Config) settings() (topo.Settings, error) {
	s := topo.Settings{
		Devices:        c.Devices,
		GIDIndex:       c.GIDIndex,
		TrafficClass:   c.TrafficClass,
		ServiceLevel:   c.ServiceLevel,
		StrictOrdering: c.StrictOrdering,
		CrossNIC:       topo.CrossNIC(c.CrossNIC),
		TopologyFile:   c.TopologyFile,
	}
	if c.PKeyIndex != 0 {
		s.PKeyIndex = &c.PKeyIndex
	}
	if c.GPUDirectLevel != "" {
		if err := s.GPUDirectLevel.UnmarshalText([]byte(c.GPUDirectLevel)); err != nil {
			return s, fmt.Errorf("%w: Config.GPUDirectLevel: %w", transport.ErrInvalid, err)
		}
	}
	return s.Complete()
}
