package bench

import (
	"context"
	"fmt"
	"os"
	"runtime"

	"github.com/klauspost/cpuid/v2"

	"github.com/ringo-ccl/ringo/internal/report/plural"
)

// Device describes the process and hardware of one rank. The JSON keys follow nccl-tests.
type Device struct {
	Rank int    `json:"rank"`
	PID  int    `json:"pid"`
	Host string `json:"hostname"`
	// Number is the GPU index, or -1 if the buffers are in host memory.
	Number int    `json:"device"`
	PCI    string `json:"device_hex"`  // PCI address of the GPU, if any
	Info   string `json:"device_info"` // GPU name, or CPU model and count
}

// HostDevice returns the Device of a rank that uses host memory. The caller sets Rank and Host.
func HostDevice() Device {
	name := cpuid.CPU.BrandName
	if name == "" {
		name = runtime.GOARCH
	}
	return Device{
		PID:    os.Getpid(),
		Number: -1,
		Info:   fmt.Sprintf("%s, %s", name, plural.Count(runtime.NumCPU(), "CPU")),
	}
}

// Devices gathers every rank's Device on rank 0, indexed by rank. All ranks must call it; it
// returns nil on the other ranks.
func Devices(ctx context.Context, g Group, local Device) ([]Device, error) {
	return gather(ctx, g, local)
}
