//go:build linux && cgo

package cuda

import (
	"os"
	"testing"
	"testing/fstest"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock/dgxa100"
	"github.com/stretchr/testify/require"
)

// TestNVLinks uses go-nvml's mock of a DGX A100, whose GPUs have two links to each of six switches.
func TestNVLinks(t *testing.T) {
	const knownGPU, otherGPU = "0000:07:00.0", "0000:08:00.0"
	server := dgxa100.New()
	device := server.Devices[0].(*dgxa100.Device)
	server.DeviceGetHandleByPciBusIdFunc = func(pci string) (nvml.Device, nvml.Return) {
		if pci != knownGPU {
			return nil, nvml.ERROR_NOT_FOUND
		}
		return device, nvml.SUCCESS
	}

	// The first of the 12 links is down. The switches are on the buses from 0xc4.
	device.GetNvLinkStateFunc = func(link int) (nvml.EnableState, nvml.Return) {
		switch {
		case link == 0:
			return nvml.FEATURE_DISABLED, nvml.SUCCESS
		case link < 12:
			return nvml.FEATURE_ENABLED, nvml.SUCCESS
		default:
			return 0, nvml.ERROR_INVALID_ARGUMENT
		}
	}
	device.GetNvLinkRemotePciInfoFunc = func(link int) (nvml.PciInfo, nvml.Return) {
		return nvml.PciInfo{Bus: uint32(0xc4 + link/2)}, nvml.SUCCESS
	}

	list := []GPU{{PCI: knownGPU, NVLinks: -1}, {PCI: otherGPU, NVLinks: -1}}
	addNVLinks(server, list)

	require.Equal(t, 11, list[0].NVLinks)
	require.Len(t, list[0].NVLinkPeers, 6)
	require.Equal(t, 1, list[0].NVLinkPeers["0000:c4:00.0"])
	require.Equal(t, -1, list[1].NVLinks)
}

func TestNUMANode(t *testing.T) {
	sys := fstest.MapFS{"bus/pci/devices/0000:08:00.0/numa_node": {Data: []byte("3\n")}}
	require.Equal(t, 3, numaNode(sys, "0000:08:00.0"))
	require.Equal(t, -1, numaNode(sys, "0000:09:00.0"))
}

// The expected values are those in fakedriver/driver.cpp.
func TestGPUs(t *testing.T) {
	needFakeDriver(t)
	version, err := DriverVersion()
	require.NoError(t, err)
	major := os.Getenv("RINGO_TEST_CUDA_VERSION")
	require.Regexp(t, "^"+major+`[.][0-9]$`, version.CUDA)

	list, err := GPUs()
	require.NoError(t, err)
	require.Len(t, list, 8)
	got := list[1]
	want := GPU{
		Index:  1,
		Name:   "Fake GPU",
		UUID:   "GPU-01010101-0101-0101-0101-010101010101",
		Memory: 1 << 30,
		PCI:    "0000:0f:00.0",
		Peers:  []int{0, 2, 3, 4, 5, 6, 7},

		// These describe the real host.
		NUMA:        got.NUMA,
		NVLinks:     got.NVLinks,
		NVLinkPeers: got.NVLinkPeers,
	}
	require.Equal(t, want, got)

	_, err = Open(8)
	require.ErrorContains(t, err, "want 0 to 7")
}
