package counters

import (
	"net"

	"github.com/Mellanox/rdmamap"

	"github.com/ringo-ccl/ringo/verbs"
)

// RDMA reads the counters of ports.
func RDMA(ports []verbs.Port) Snapshot {
	r := Snapshot{}
	for _, p := range ports {
		values := map[string]uint64{}
		// Either folder may be missing: Soft-RoCE has hw_counters only, old drivers have counters only.
		for _, read := range []func(string, int) ([]rdmamap.RdmaStatEntry, error){rdmamap.GetRdmaSysfsStats, rdmamap.GetRdmaSysfsHwStats} {
			entries, _ := read(p.Device, p.Number)
			for _, e := range entries {
				values[e.Name] = e.Value
			}
		}
		r[p.String()] = values
	}
	return r
}

// Interface names the network device that belongs to p, as in "ens1f0" or "ib0"; it is empty if
// none does, or none that this process sees.
func Interface(p verbs.Port) string {
	if p.NetDevice != "" || len(rdmamap.GetPorts(p.Device)) > 1 { // the map knows devices, not their ports
		return p.NetDevice
	}
	interfaces, _ := net.Interfaces()
	for _, i := range interfaces {
		const ethernet = 6 // bytes of an address; InfiniBand's have 20
		if (len(i.HardwareAddr) == ethernet) != p.Ethernet {
			continue
		}
		if device, err := rdmamap.GetRdmaDeviceForNetdevice(i.Name); err == nil && device == p.Device {
			return i.Name
		}
	}
	return ""
}
