package emulator

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
)

// Host describes a machine. The functions in shapes_linux.go return common ones.
type Host struct {
	// GPUs holds the place of each GPU. There are at most 8.
	GPUs []Slot
	// Ports holds the RDMA ports. Each is the only port of its device. There are at most 16.
	Ports []Port
	// Ranks is the number of ranks on the host. The default is one per GPU.
	Ranks int
	// IsolateGPUs shows local rank i only GPU i, whose peers it cannot map, as under srun --gpus-per-task=1.
	IsolateGPUs bool
	// Grace gives the host NVIDIA's CPUs, whose root ports each have a host bridge and an active IOMMU.
	Grace bool
	// Ordering is the scope in which the GPUs see a NIC's writes without a flush.
	Ordering Ordering
	// PinLimit is the number of bytes of host memory that each rank can register with the CUDA driver, or
	// NoPinning. Zero means no limit.
	PinLimit int
	// PageSize is the page size in bytes that the ranks see, such as 64 << 10; see pagesize/pagesize.c. The
	// default is that of the machine.
	PageSize int
	// Sysfs holds files that are added to the generated ones or replace them, by their path below /sys. A
	// path may lead through links, as in "class/infiniband/mlx5_0/device/current_link_speed".
	Sysfs map[string]string
	// Env is added to the environment of the host's ranks.
	Env []string
}

// NoPinning is the PinLimit of a host whose CUDA driver refuses to register any host memory.
const NoPinning = -1

// Slot is the place of a device in the PCI tree.
type Slot struct {
	// NUMA is the node, from 0 to 3. It must be the same for all devices of a switch.
	NUMA int
	// Switch is the number of the PCI switch above the device, from 0 to 7, or RootPort.
	Switch int
	// Lanes is the width to which the link has trained. The default and the maximum is 16.
	Lanes int
}

// RootPort is the Switch of a device that is attached directly to the host bridge of its NUMA node.
const RootPort = -1

// Port describes an RDMA port.
type Port struct {
	Slot
	// Name is the name of the device. The default is that of [DeviceName].
	Name string
	// Function makes the device that SR-IOV virtual function of its NIC, from 1 to 7. The other functions are
	// in other network namespaces.
	Function int
	// Rate is the link rate in Gbit/s.
	Rate int
	// RoCE makes it an Ethernet port instead of InfiniBand.
	RoCE bool
	// Network, from 0 to 99, is equal for the ports that reach each other.
	Network int
	// Address is that of a RoCE port. The default is in 10.(100+Network).0.0/16. There are routes between all
	// subnets of a Network.
	Address netip.Prefix
	// GIDsBefore and GIDsAfter count the addresses of the host and of other pods that surround Address in
	// the GID table, as upstream Linux shows it to a macvlan pod. The switch drops packets that use them.
	GIDsBefore, GIDsAfter int
	// NoInterface leaves the interface with Address outside the network namespace. Its GID still works.
	NoInterface bool
	// Down means that there is no link.
	Down bool
	// Blocked means that the port looks healthy, but that its switch drops all packets.
	Blocked bool
	// NoMessages means that the driver reports a largest message of 0 bytes, like older ones for Azure's MANA.
	NoMessages bool
	// GPUDirect is how the NIC accesses GPU memory.
	GPUDirect GPUDirect
	// GPUDirectWith holds the faults that concern only one GPU. They take precedence over GPUDirect.
	GPUDirectWith [len(gpuBuses)]GPUDirect
}

// GPUDirect is the behavior of a NIC with GPU memory. The order must match libibverbs/fabric.h.
type GPUDirect int

// With all but the first two, registration succeeds, as it does if PCIe ACS or an IOMMU is in the way.
const (
	GPUDirectWorks       GPUDirect = iota
	GPUDirectUnsupported           // registration fails
	GPUDirectFails                 // reads and writes complete with an error
	GPUDirectLosesWrites           // writes to the GPU succeed without effect
	GPUDirectReadsZeros            // reads from the GPU succeed with wrong data
)

// Ordering is a value of CU_DEVICE_ATTRIBUTE_GPU_DIRECT_RDMA_WRITES_ORDERING.
type Ordering int

// Without a flush, a NIC's writes are visible to no GPU, to the one that owns the memory, or to all.
const (
	OrderedForNone  Ordering = 0
	OrderedForOwner Ordering = 100
	OrderedForAll   Ordering = 200
)

// gpuBuses holds the PCI bus of each GPU of the fake driver.
var gpuBuses = [...]int{0x07, 0x0f, 0x47, 0x4e, 0x87, 0x90, 0xb7, 0xbd}

// maxPortsPerHost limits the PCI buses and the addresses that the ports of a host take.
const maxPortsPerHost = 16

// GPUAddress returns the PCI address of GPU i of any host.
func GPUAddress(i int) string { return pciAddress(gpuBuses[i], 0) }

// PortAddress returns the PCI address of the NIC of port i of any host.
func PortAddress(i int) string { return pciAddress(0x10+i, 0) }

// DeviceName returns the default name of the RDMA device of port i of any host.
func DeviceName(i int) string { return fmt.Sprint("mlx5_", i) }

// PortName returns the name by which Ringo refers to port i, such as "mlx5_0:1".
func (h Host) PortName(i int) string { return h.Ports[i].deviceName(i) + ":1" }

func (p Port) deviceName(index int) string { return cmp.Or(p.Name, DeviceName(index)) }

func pciAddress(bus, device int) string { return fmt.Sprintf("0000:%02x:%02x.0", bus, device) }

// A Change modifies a host, usually by adding a fault.
type Change func(*Host)

// With returns a copy of h with the given changes.
func (h Host) With(changes ...Change) Host {
	h.GPUs = slices.Clone(h.GPUs)
	h.Ports = slices.Clone(h.Ports)
	h.Sysfs = maps.Clone(h.Sysfs)
	h.Env = slices.Clone(h.Env)

	for _, change := range changes {
		change(&h)
	}
	return h
}

// Times returns a cluster of n hosts like h.
func (h Host) Times(n int) []Host {
	var hosts []Host
	for range n {
		hosts = append(hosts, h.With())
	}
	return hosts
}

// NumRanks returns the number of ranks on h.
func (h Host) NumRanks() int {
	if h.Ranks > 0 {
		return h.Ranks
	}
	return len(h.GPUs)
}

// numaNodes returns the number of NUMA nodes, which is at least 2.
func (h Host) numaNodes() int {
	highest := 1
	for _, gpu := range h.GPUs {
		highest = max(highest, gpu.NUMA)
	}
	for _, p := range h.Ports {
		highest = max(highest, p.NUMA)
	}
	return highest + 1
}

func (h Host) validate() error {
	if len(h.GPUs) > len(gpuBuses) || len(h.Ports) > maxPortsPerHost {
		return fmt.Errorf("%d GPUs and %d ports, want at most %d and %d", len(h.GPUs), len(h.Ports), len(gpuBuses), maxPortsPerHost)
	}
	if h.IsolateGPUs && h.NumRanks() > len(h.GPUs) {
		return fmt.Errorf("%d ranks with a GPU of their own, but %d GPUs", h.NumRanks(), len(h.GPUs))
	}
	return nil
}
