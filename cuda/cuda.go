// Package cuda lets collectives operate on NVIDIA GPU memory. Use the memory from a [Device] as the
// source or destination of an allreduce.Request. See docs/CUDA.md for setup and data paths.
//
// GPU support requires the cuda build tag, the CUDA headers at build time and the NVIDIA driver at
// run time. A program built with the tag does not start without the driver. Without the tag, [Open]
// returns transport.ErrNotSupported.
package cuda

import (
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Device is an open GPU. It uses the device's primary context, so it can share memory with code
// that uses the CUDA runtime API. It is safe for concurrent use.
type Device interface {
	reduce.Device
	// At returns a view of n bytes at a device address allocated by other code, for example with
	// cudaMalloc. The caller retains ownership.
	At(address uintptr, n int) mem.Memory
	// PCI returns the device's PCI address, such as "0000:07:00.0". Package verbs uses it to select
	// the nearest NIC.
	PCI() string
	// Close releases the reference obtained from Open. Before the last Close, free all memory and
	// close all groups that used the device; it returns an error if such a group is still open.
	Close() error
}

// Event is a CUevent or cudaEvent_t handle, for use as the WaitEvent or DoneEvent of an
// allreduce.Request. Record a wait event on your stream after the work that writes the buffers. Do
// not record an event again until its collective has finished.
type Event uintptr

// Open returns the device with the given CUDA ordinal, starting at 0. Opening an ordinal again
// returns the same Device. Each Open needs a matching Close.
func Open(ordinal int) (Device, error) { return open(ordinal) }

// Count returns the number of visible CUDA devices. Without the cuda build tag, it returns
// transport.ErrNotSupported.
func Count() (int, error) { return count() }

// GPU describes a device, for diagnostics and rank placement.
type GPU struct {
	// Index is the index shown by nvidia-smi. It may differ from the ordinal that Open takes unless
	// CUDA_DEVICE_ORDER=PCI_BUS_ID is set.
	Index   int
	Name    string
	Memory  int64  // bytes
	PCI     string // PCI address, such as "0000:07:00.0"
	NUMA    int    // NUMA node, or -1 if unknown
	NVLinks int    // active links to other GPUs or switches
}

// GPUs lists the host's GPUs using NVML. It does not need the cuda build tag. The error wraps
// transport.ErrNotSupported if the NVIDIA driver is unavailable.
func GPUs() ([]GPU, error) { return gpus() }
