//go:build linux && cgo

package cuda

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/NVIDIA/go-nvml/pkg/nvml"

	"github.com/ringo-ccl/ringo/transport"
)

func gpus() ([]GPU, error) { return describeAll(nvml.New(), "/sys") }

// describeAll asks the driver's management library, and the system's files below root.
func describeAll(lib nvml.Interface, root string) (list []GPU, err error) {
	if r := lib.Init(); r != nvml.SUCCESS {
		return nil, fmt.Errorf("%w: NVIDIA's driver does not answer: %s", transport.ErrNotSupported, errorString(lib, r))
	}
	defer lib.Shutdown()
	n, r := lib.DeviceGetCount()
	if r != nvml.SUCCESS {
		return nil, fmt.Errorf("count GPUs: %s", errorString(lib, r))
	}
	for i := range n {
		d, r := lib.DeviceGetHandleByIndex(i)
		if r != nvml.SUCCESS {
			return nil, fmt.Errorf("GPU %d: %s", i, errorString(lib, r))
		}
		list = append(list, describe(d, i, root))
	}
	return list, nil
}

// errorString is the library's word for r; it has none while it is not loaded.
func errorString(lib nvml.Interface, r nvml.Return) string {
	if r == nvml.ERROR_LIBRARY_NOT_FOUND {
		return "libnvidia-ml.so.1 was not found"
	}
	return r.Error()
}

// describe leaves out what the device does not tell.
func describe(d nvml.Device, index int, root string) GPU {
	g := GPU{Index: index, NUMA: -1}
	g.Name, _ = d.GetName()
	if m, r := d.GetMemoryInfo(); r == nvml.SUCCESS {
		g.Memory = int64(m.Total)
	}
	if p, r := d.GetPciInfo(); r == nvml.SUCCESS {
		g.PCI = fmt.Sprintf("%04x:%02x:%02x.0", p.Domain, p.Bus, p.Device)
		b, _ := os.ReadFile(filepath.Join(root, "bus/pci/devices", g.PCI, "numa_node"))
		if node, err := strconv.Atoi(strings.TrimSpace(string(b))); err == nil {
			g.NUMA = node
		}
	}
	for link := range nvml.NVLINK_MAX_LINKS {
		if state, r := d.GetNvLinkState(link); r == nvml.SUCCESS && state == nvml.FEATURE_ENABLED {
			g.NVLinks++
		}
	}
	return g
}
