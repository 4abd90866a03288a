package verbs

import (
	"cmp"
	"math"
	"path/filepath"
	"slices"
	"strings"
)

// SortByPCIDistance returns ports, a result of Find, ordered by the number of PCI hops to the
// device at address pci, such as a GPU at "0000:07:00.0". Ports that are unusable or on a different
// network than ports[0] come last. If the device does not exist, the order is unchanged. The
// argument is not modified.
func SortByPCIDistance(ports []Port, pci string) []Port { return sortByPCIDistance("/sys", ports, pci) }

func sortByPCIDistance(root string, ports []Port, pci string) []Port {
	device := pciPath(filepath.Join(root, "bus/pci/devices", pci))
	if device == nil || len(ports) == 0 {
		return ports
	}
	hops := func(p Port) int {
		nic := pciPath(filepath.Join(root, "class/infiniband", p.Device, "device"))
		if nic == nil || p.Unusable != "" || networkDistance(p, ports[0]) > 0 {
			return math.MaxInt
		}
		shared := 0
		for shared < min(len(device), len(nic)) && device[shared] == nic[shared] {
			shared++
		}
		return len(device) + len(nic) - 2*shared
	}
	sorted := slices.Clone(ports)
	slices.SortStableFunc(sorted, func(a, b Port) int { return cmp.Compare(hops(a), hops(b)) })
	return sorted
}

// pciPath returns the components of a device's path in the sysfs bus hierarchy, or nil on error.
func pciPath(link string) []string {
	path, err := filepath.EvalSymlinks(link)
	if err != nil {
		return nil
	}
	return strings.Split(path, string(filepath.Separator))
}
