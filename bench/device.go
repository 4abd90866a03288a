package bench

import (
	"context"
	"fmt"
	"os"
	"runtime"

	"github.com/klauspost/cpuid/v2"
)

// Device is what a rank runs on and has its buffers in, with nccl-tests' names.
type Device struct {
	Rank int    `json:"rank"`
	PID  int    `json:"pid"`
	Host string `json:"hostname"`
	// Number is that of the GPU, or -1 where buffers are in the host's memory.
	Number int    `json:"device"`
	PCI    string `json:"device_hex"`  // the GPU's address, if there is one
	Info   string `json:"device_info"` // the processor's name and how many there are, or the GPU's name
}

// HostDevice is the Device of a rank whose buffers are in the host's memory. Rank and Host
// are left to the caller.
func HostDevice() Device {
	name := cpuid.CPU.BrandName
	if name == "" {
		name = runtime.GOARCH
	}
	return Device{PID: os.Getpid(), Number: -1, Info: fmt.Sprintf("%s, %s", name, plural(runtime.NumCPU(), "processor"))}
}

// Devices tells rank 0 of g what each rank runs on, by rank; every rank calls it with its own. The
// others get nil.
func Devices(ctx context.Context, g Group, local Device) ([]Device, error) {
	return gather(ctx, g, local)
}
