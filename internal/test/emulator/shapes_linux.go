package emulator

import "maps"

// The shapes take a number of GPUs, so that tests can use a part of a machine.

// DGXH100 returns a host on which each GPU shares a PCI switch with an InfiniBand NIC of 400 Gbit/s. The
// whole machine has 8 GPUs, and [StoragePorts].
func DGXH100(gpus int) Host {
	h := Host{Ordering: OrderedForOwner}
	for i := range gpus {
		slot := Slot{NUMA: i / 4, Switch: i}
		h.GPUs = append(h.GPUs, slot)
		h.Ports = append(h.Ports, Port{Slot: slot, Rate: 400})
	}
	return h
}

// SharedNICs returns a host on which each pair of GPUs shares a PCI switch with one InfiniBand NIC of
// 100 Gbit/s, as in a DGX-1. Its GPUs need a flush before they read what a NIC has written.
func SharedNICs(gpus int) Host {
	h := Host{Ordering: OrderedForNone}
	for i := range gpus {
		slot := Slot{NUMA: i / 4, Switch: i / 2}
		h.GPUs = append(h.GPUs, slot)
		if i%2 == 0 {
			h.Ports = append(h.Ports, Port{Slot: slot, Rate: 100})
		}
	}
	return h
}

// GH200 returns a host with up to 4 superchips. Each is a NUMA node without a PCI switch, with one GPU and
// one InfiniBand NIC of 400 Gbit/s. The GPUs are assumed to need a flush for every write.
func GH200(gpus int) Host {
	h := Host{Grace: true, Ordering: OrderedForNone}
	for i := range gpus {
		slot := Slot{NUMA: i, Switch: RootPort}
		h.Ports = append(h.Ports, Port{Slot: slot, Rate: 400})

		slot.Lanes = 1 // the GPU's data takes NVLink-C2C
		h.GPUs = append(h.GPUs, slot)
	}
	return h
}

// RoCERails returns a host like DGXH100 whose NICs use RoCE, with a subnet per rail and no routes between
// the rails.
func RoCERails(gpus int) Host {
	h := DGXH100(gpus)
	for i := range h.Ports {
		h.Ports[i].RoCE = true
		h.Ports[i].Network = i
	}
	return h
}

// ForeignGIDs sets Port.GIDsBefore and Port.GIDsAfter for all ports.
func ForeignGIDs(before, after int) Change {
	return func(h *Host) {
		for i := range h.Ports {
			h.Ports[i].GIDsBefore = before
			h.Ports[i].GIDsAfter = after
		}
	}
}

// VirtualFunctions makes port i an SR-IOV function with the name DeviceName(numbers[i]).
func VirtualFunctions(numbers ...int) Change {
	return func(h *Host) {
		for i, number := range numbers {
			h.Ports[i].Name = DeviceName(number)
			h.Ports[i].Function = 1 + number%7
		}
	}
}

// OneVisibleGPU sets Host.IsolateGPUs.
func OneVisibleGPU(h *Host) { h.IsolateGPUs = true }

// LargePages gives a host pages of 64 KiB, which are usual on Grace.
func LargePages(h *Host) { h.PageSize = 64 << 10 }

// PinLimit sets Host.PinLimit.
func PinLimit(bytes int) Change {
	return func(h *Host) { h.PinLimit = bytes }
}

// StorageNetwork is the Port.Network of the ports that StoragePorts adds.
const StorageNetwork = 99

// StoragePorts adds an InfiniBand port of 400 Gbit/s to NUMA nodes 0 and 1, on a fabric of their own.
func StoragePorts(h *Host) {
	for node := range 2 {
		h.Ports = append(h.Ports, Port{Slot: Slot{NUMA: node, Switch: RootPort}, Rate: 400, Network: StorageNetwork})
	}
}

// FabricBlocked sets Port.Blocked for all ports.
func FabricBlocked(h *Host) {
	for i := range h.Ports {
		h.Ports[i].Blocked = true
	}
}

// NoMessages sets Port.NoMessages for all ports.
func NoMessages(h *Host) {
	for i := range h.Ports {
		h.Ports[i].NoMessages = true
	}
}

// PortDown takes the link of a port down.
func PortDown(port int) Change {
	return func(h *Host) { h.Ports[port].Down = true }
}

// PortBlocked sets Port.Blocked for one port.
func PortBlocked(port int) Change {
	return func(h *Host) { h.Ports[port].Blocked = true }
}

// NarrowLink makes the PCIe link of a port's NIC train to 4 of its 16 lanes.
func NarrowLink(port int) Change {
	return func(h *Host) { h.Ports[port].Lanes = 4 }
}

// GPUDirectFault sets Port.GPUDirect for all ports.
func GPUDirectFault(fault GPUDirect) Change {
	return func(h *Host) {
		for i := range h.Ports {
			h.Ports[i].GPUDirect = fault
		}
	}
}

// GPUDirectFaultBetween gives a fault to one pair of GPU and port.
func GPUDirectFaultBetween(gpu, port int, fault GPUDirect) Change {
	return func(h *Host) { h.Ports[port].GPUDirectWith[gpu] = fault }
}

// GPUDirectFaultAcrossSockets gives a fault to each pair of GPU and port on different NUMA nodes, as in
// openucx/ucx#3564. Most small shapes need [TwoSockets] first.
func GPUDirectFaultAcrossSockets(fault GPUDirect) Change {
	return func(h *Host) {
		for port := range h.Ports {
			for gpu, slot := range h.GPUs {
				if slot.NUMA != h.Ports[port].NUMA {
					h.Ports[port].GPUDirectWith[gpu] = fault
				}
			}
		}
	}
}

// TwoSockets moves the even PCI switches to NUMA node 0, and the odd ones to node 1.
func TwoSockets(h *Host) {
	move := func(slot *Slot) {
		if slot.Switch != RootPort {
			slot.NUMA = slot.Switch % 2
		}
	}
	for i := range h.GPUs {
		move(&h.GPUs[i])
	}
	for i := range h.Ports {
		move(&h.Ports[i].Slot)
	}
}

// Setenv adds entries of the form NAME=value to Host.Env.
func Setenv(entries ...string) Change {
	return func(h *Host) { h.Env = append(h.Env, entries...) }
}

// SysfsFiles adds files to Host.Sysfs.
func SysfsFiles(files map[string]string) Change {
	return func(h *Host) {
		if h.Sysfs == nil {
			h.Sysfs = map[string]string{}
		}
		maps.Copy(h.Sysfs, files)
	}
}
