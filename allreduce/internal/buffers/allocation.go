package buffers

import (
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// A DeviceAllocation records which allocation a registered range of GPU memory belongs to, in order to detect
// that the program has freed it. NICs and peers would keep accessing the old pages, even if a new allocation
// has the same address.
type DeviceAllocation struct {
	device reduce.Device // nil for host memory
	memory mem.Memory
	id     uint64
}

// AllocationOf returns the current allocation of m. If there is none, Check reports that.
func AllocationOf(m mem.Memory) DeviceAllocation {
	device, ok := m.Device().(reduce.Device)
	if !ok || m.Len() == 0 {
		return DeviceAllocation{}
	}
	id, _ := device.AllocationID(m)
	return DeviceAllocation{device: device, memory: m, id: id}
}

// Check returns an error if the allocation no longer exists.
func (a *DeviceAllocation) Check() error {
	if a.device == nil {
		return nil
	}

	const fix = "close its Registration and persistent requests before freeing it"
	id, err := a.device.AllocationID(a.memory)
	if err != nil {
		return errs.Invalidf("memory at %#x is inaccessible or was freed while registered (%w); %s", a.memory.Address(), err, fix)
	}
	if id != a.id {
		return errs.Invalidf("memory at %#x on %v was freed while registered; %s", a.memory.Address(), a.device, fix)
	}
	return nil
}
