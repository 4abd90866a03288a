package verbs

import (
	"cmp"
	"math"
	"path/filepath"
	"slices"
	"strings"
)

// SortByPCIDistance sorts ports as Find returns them: first those that have the fewest bridges between
// them and the device with a PCI address, as in "0000:07:00.0": a GPU, for one. Ports stay
// behind that cannot be used, or are on another network than the first.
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

// pciPath is the way to a device through the tree of buses, or nil.
func pciPath(link string) []string {
	path, err := filepath.EvalSymlinks(link)
	if err != nil {
		return nil
	}
	return strings.Split(path, string(filepath.Separator))
}
