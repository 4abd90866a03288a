package counters

import (
	"net"
	"slices"

	"github.com/Mellanox/rdmamap"

	"github.com/ringo-ccl/ringo/internal/net/topo"
)

// RDMA reads the counters of ports.
func RDMA(ports []topo.Port) Snapshot {
	s := Snapshot{}
	for _, p := range ports {
		s[p.String()] = portCounters(p)
	}
	return s
}

func portCounters(p topo.Port) map[string]uint64 {
	// Either directory may be missing: Soft-RoCE has only hw_counters, and old drivers have only
	// counters.
	standard, _ := rdmamap.GetRdmaSysfsStats(p.Device, p.Number)
	hardware, _ := rdmamap.GetRdmaSysfsHwStats(p.Device, p.Number)

	values := map[string]uint64{}
	for _, e := range slices.Concat(standard, hardware) {
		values[e.Name] = e.Value
	}
	return values
}

// Interface returns the network interface of p, such as "ens1f0" or "ib0", or "" if none is visible
// to this process.
func Interface(p topo.Port) string {
	if p.NetDevice != "" || len(rdmamap.GetPorts(p.Device)) > 1 { // rdmamap cannot distinguish ports
		return p.NetDevice
	}

	const macAddressLen = 6 // InfiniBand addresses have 20 bytes
	interfaces, _ := net.Interfaces()
	for _, i := range interfaces {
		isEthernet := len(i.HardwareAddr) == macAddressLen
		if isEthernet != p.Ethernet {
			continue
		}
		if device, err := rdmamap.GetRdmaDeviceForNetdevice(i.Name); err == nil && device == p.Device {
			return i.Name
		}
	}
	return ""
}
