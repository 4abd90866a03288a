//go:build linux && cgo

package cuda

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock/dgxa100"
	"github.com/stretchr/testify/require"
)

// TestGPUs uses go-nvml's mock of a DGX A100.
func TestGPUs(t *testing.T) {
	server := dgxa100.New()
	for i, d := range server.Devices {
		device := d.(*dgxa100.Device)
		device.GetPciInfoFunc = func() (nvml.PciInfo, nvml.Return) {
			return nvml.PciInfo{Bus: uint32(7 + i)}, nvml.SUCCESS
		}
		device.GetNvLinkStateFunc = func(link int) (nvml.EnableState, nvml.Return) {
			if link < 12 {
				return nvml.FEATURE_ENABLED, nvml.SUCCESS
			}
			return 0, nvml.ERROR_INVALID_ARGUMENT
		}
	}
	root := t.TempDir()
	at := filepath.Join(root, "bus/pci/devices/0000:08:00.0")
	require.NoError(t, os.MkdirAll(at, 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(at, "numa_node"), []byte("3\n"), 0o644))
	list, err := describeAll(server, root)
	if err != nil || len(list) != 8 {
		t.Fatalf("got %d GPUs, %v; want 8", len(list), err)
	}
	want := GPU{Index: 1, Name: "Mock NVIDIA A100-SXM4-40GB", Memory: list[1].Memory, PCI: "0000:08:00.0", NUMA: 3, NVLinks: 12}
	if list[1] != want || want.Memory < 39<<30 || list[0].NUMA != -1 {
		t.Errorf("%+v, want %+v", list[:2], want)
	}
}
