package counters

import (
	"net"

	"github.com/Mellanox/rdmamap"

	"github.com/ringo-ccl/ringo/verbs"
)

// RDMA reads the counters of ports.
func RDMA(ports []verbs.Port) Snapshot {
	s := Snapshot{}
	for _, p := range ports {
		values := map[string]uint64{}
		// Either directory may be missing: Soft-RoCE has only hw_counters, and old drivers have
		// only counters.
		for _, read := range []func(string, int) ([]rdmamap.RdmaStatEntry, error){rdmamap.GetRdmaSysfsStats, rdmamap.GetRdmaSysfsHwStats} {
			entries, _ := read(p.Device, p.Number)
			for _, e := range entries {
				values[e.Name] = e.Value
			}
		}
		s[p.String()] = values
	}
	return s
}

// Interface returns the network interface of p, such as "ens1f0" or "ib0", or "" if none is visible
// to this process.
func Interface(p verbs.Port) string {
	if p.NetDevice != "" || len(rdmamap.GetPorts(p.Device)) > 1 { // rdmamap cannot distinguish ports
		return p.NetDevice
	}
	interfaces, _ := net.Interfaces()
	for _, i := range interfaces {
		const ethernet = 6 // MAC address length; InfiniBand addresses have 20 bytes
		if (len(i.HardwareAddr) == ethernet) != p.Ethernet {
			continue
		}
		if device, err := rdmamap.GetRdmaDeviceForNetdevice(i.Name); err == nil && device == p.Device {
			return i.Name
		}
	}
	return ""
}
