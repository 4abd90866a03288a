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

// describeAll lists the GPUs using NVML and the sysfs tree at root.
func describeAll(lib nvml.Interface, root string) (list []GPU, err error) {
	if r := lib.Init(); r != nvml.SUCCESS {
		return nil, fmt.Errorf("cuda: %w: cannot initialize NVML: %s", transport.ErrNotSupported, errorString(r))
	}
	defer lib.Shutdown()
	n, r := lib.DeviceGetCount()
	if r != nvml.SUCCESS {
		return nil, fmt.Errorf("cuda: count GPUs: %s", errorString(r))
	}
	for i := range n {
		d, r := lib.DeviceGetHandleByIndex(i)
		if r != nvml.SUCCESS {
			return nil, fmt.Errorf("cuda: query GPU %d: %s", i, errorString(r))
		}
		list = append(list, describe(d, i, root))
	}
	return list, nil
}

// errorString describes r. NVML cannot supply a description if it failed to load.
func errorString(r nvml.Return) string {
	if r == nvml.ERROR_LIBRARY_NOT_FOUND {
		return "libnvidia-ml.so.1 was not found"
	}
	return r.Error()
}

// describe returns the properties of d, omitting those that it cannot query.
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
