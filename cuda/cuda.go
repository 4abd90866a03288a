// Package cuda lets collectives work on the memory of NVIDIA's GPUs. Its Memory goes into
// package allreduce like any other; docs/CUDA.md says which way it takes.
//
// It needs the build tag cuda, CUDA's headers at build time, and its driver at run time:
// a program built with the tag does not start without one. In other builds Open answers
// transport.ErrNotSupported.
package cuda

import (
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Device is a GPU. Any goroutine may use it. Its memory is that of the device's primary
// context, which CUDA's runtime library uses as well.
type Device interface {
	reduce.Device
	// At describes n bytes from address on, which other code has allocated on the device,
	// as with cudaMalloc. They stay the caller's.
	At(address uintptr, n int) mem.Memory
	// PCI is the device's address, as in "0000:07:00.0": for verbs.Config.Near.
	PCI() string
	// Close leaves the device. All memory must have been freed, and all Groups closed that
	// used it: while one has not, Close fails. A device that was opened several times is left
	// with the last Close.
	Close() error
}

// Event is a CUevent, which is also a cudaEvent_t, as a number: what Request.After takes.
// Record it on your stream behind the work that writes a collective's buffers, and not again
// until the collective has ended.
type Event uintptr

// Open returns the device with that number, from 0, as the driver counts.
func Open(ordinal int) (Device, error) { return open(ordinal) }

// Count is how many devices there are. Its error is Open's.
func Count() (int, error) { return count() }

// GPU describes a device, for people and for those who place ranks. The build tag is not
// needed for that.
type GPU struct {
	// Index counts as nvidia-smi does. CUDA, and so Open, may count otherwise, unless
	// CUDA_DEVICE_ORDER=PCI_BUS_ID is in the environment.
	Index   int
	Name    string
	Memory  int64  // bytes
	PCI     string // its address, as in "0000:07:00.0"
	NUMA    int    // its node, or -1
	NVLinks int    // that are up, to other GPUs or switches
}

// GPUs lists this machine's devices. It answers transport.ErrNotSupported, with the
// reason, where NVIDIA's driver is missing.
func GPUs() ([]GPU, error) { return gpus() }
