// Package gpustate reads the NVLink and ECC state of GPUs through NVML, the library behind nvidia-smi.
//
// It is the only package that links go-nvml, whose undefined symbols would keep a program from starting under
// immediate binding. forward.c defines them. The library must not import this package, because users may link
// their programs with -z now.
package gpustate

import "github.com/ringo-ccl/ringo/cuda"

// Host is what NVML reports about a host. It is empty if NVML is unavailable.
type Host struct {
	Driver string         `json:"driver,omitempty"` // the driver's release, such as "580.65.06"
	GPUs   map[string]GPU `json:"gpus,omitempty"`   // by PCI address
}

// GPU is the state of one GPU. Features that it lacks have their zero value.
type GPU struct {
	// NVLinks is the number of active links.
	NVLinks int `json:"nvlinks"`
	// InactiveNVLinks is the number of other links that the GPU has.
	InactiveNVLinks int `json:"inactive_nvlinks,omitempty"`
	// NVLinkPeers counts the active links by the PCI address of the GPU or switch at the other end. A
	// virtual machine may hide the peers.
	NVLinkPeers map[string]int `json:"nvlink_peers,omitempty"`

	// ECCDisabled reports that the memory supports error correction, but that it is turned off.
	ECCDisabled bool `json:"ecc_disabled,omitempty"`
	// UncorrectedErrors is the number of uncorrectable memory errors since the driver was loaded.
	UncorrectedErrors uint64 `json:"uncorrected_ecc_errors,omitempty"`
	// RepairPending reports that the next reset will remap a faulty row or retire a faulty page.
	RepairPending bool `json:"repair_pending,omitempty"`
	// RepairFailed reports that a faulty row could not be remapped.
	RepairFailed bool `json:"repair_failed,omitempty"`
}

// Read returns the state of gpus. It omits those that NVML does not know.
func Read(gpus []cuda.GPU) Host { return read(gpus) }
