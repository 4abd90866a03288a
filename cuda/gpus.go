//go:build linux && cgo

package cuda

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"strconv"
	"strings"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
)

// unknown is the value of GPU.NUMA and GPU.NVLinks if the host does not report them.
const unknown = -1

func driverVersion() (Version, error) {
	if err := load(); err != nil {
		return Version{}, err
	}
	return Version{CUDA: cudaVersion(), Release: driverRelease()}, nil
}

// driverRelease returns the driver's release number, or "" if NVML is unavailable.
func driverRelease() string {
	lib := nvml.New()
	if status := lib.Init(); status != nvml.SUCCESS {
		return ""
	}
	defer lib.Shutdown()

	release, _ := lib.SystemGetDriverVersion()
	return release
}

func gpus() ([]GPU, error) {
	n, err := count()
	if err != nil {
		return nil, err
	}

	devices := make([]gpu, n)
	list := make([]GPU, n)
	for i := range n {
		devices[i], err = getGPU(i)
		if err == nil {
			list[i], err = devices[i].describe()
		}
		if err != nil {
			return nil, fmt.Errorf("cuda: query GPU %d: %w", i, err)
		}
	}

	for i := range list {
		g := &list[i]
		g.Index = i
		g.NUMA = numaNode(os.DirFS("/sys"), g.PCI)
		g.Peers = accessiblePeers(devices, i)
		g.NVLinks = unknown
	}
	addNVLinks(nvml.New(), list)
	return list, nil
}

// accessiblePeers returns the indices of the other devices whose memory devices[self] can access.
func accessiblePeers(devices []gpu, self int) []int {
	var peers []int
	for i, peer := range devices {
		if i != self && devices[self].canAccess(peer) {
			peers = append(peers, i)
		}
	}
	return peers
}

// pciAddress formats the address of function 0 of a PCI device as in sysfs.
func pciAddress(domain, bus, device uint32) string {
	return fmt.Sprintf("%04x:%02x:%02x.0", domain, bus, device)
}

// numaNode returns the NUMA node of a PCI device, or unknown.
func numaNode(sys fs.FS, pci string) int {
	content, _ := fs.ReadFile(sys, path.Join("bus/pci/devices", pci, "numa_node")) // Atoi fails if it is missing
	node, err := strconv.Atoi(strings.TrimSpace(string(content)))
	if err != nil {
		return unknown
	}
	return node
}

// addNVLinks sets the links of the GPUs that NVML knows.
func addNVLinks(lib nvml.Interface, list []GPU) {
	if status := lib.Init(); status != nvml.SUCCESS {
		return
	}
	defer lib.Shutdown()

	for i := range list {
		g := &list[i]
		device, status := lib.DeviceGetHandleByPciBusId(g.PCI)
		if status == nvml.SUCCESS {
			g.NVLinks, g.NVLinkPeers = activeLinks(device)
		}
	}
}

// activeLinks counts the active links of device, in total and by peer. A virtual machine may hide peers.
func activeLinks(device nvml.Device) (total int, byPeer map[string]int) {
	byPeer = map[string]int{}
	for link := range nvml.NVLINK_MAX_LINKS {
		state, status := device.GetNvLinkState(link)
		if status != nvml.SUCCESS || state != nvml.FEATURE_ENABLED {
			continue
		}
		total++

		peer, status := device.GetNvLinkRemotePciInfo(link)
		if status == nvml.SUCCESS {
			byPeer[pciAddress(peer.Domain, peer.Bus, peer.Device)]++
		}
	}
	return total, byPeer
}
