//go:build cuda

package cuda

import (
	"errors"
	"fmt"
	"os"

	"gorgonia.org/cu"

	"github.com/ringo-ccl/ringo/mem"
)

var _ mem.DMABufExporter = (*device)(nil)

// What the driver says of a device, by the numbers that cuda.h has for it from CUDA 11.3 on.
const (
	flushOptions   cu.DeviceAttribute = 117 // bit 0: cuFlushGPUDirectRDMAWrites works
	writesOrdering cu.DeviceAttribute = 118 // the scope that needs no flush
)

// scope is who sees what network cards have written to a device's memory.
type scope int

const (
	scopeOwner      scope = 100
	scopeAllDevices scope = 200
)

// ExportDMABuf makes a DMA-BUF of the pages that hold m. Where the driver cannot, the kernel module
// nvidia-peermem may translate their addresses.
//
// What a network card writes arrives in the device's memory, but the processors of many GPUs,
// and others that read there, may still see what was there before, until somebody flushes it.
// From now on the device's streams do so: for their own steps, and for others before a mark.
func (d *device) ExportDMABuf(m mem.Memory) (fd, off int, err error) {
	ordering, _ := d.gpu.Attribute(writesOrdering) // 0 where the driver does not know the question
	options, _ := d.gpu.Attribute(flushOptions)
	if scope(ordering) < scopeAllDevices && options&1 == 0 {
		return 0, 0, fmt.Errorf("%s: %w: the driver cannot say when what network cards write is there", d.name, errors.ErrUnsupported)
	}
	page := uintptr(os.Getpagesize())
	first := m.Address() &^ (page - 1)
	size := (m.Address() + uintptr(m.Len()) + page - 1 - first) &^ (page - 1)
	err = d.do("cuMemGetHandleForAddressRange", func() error {
		_ = setSyncMemops(m.Address()) // not of all memory; docs/CUDA.md says what programs do
		var failed error
		if fd, failed = dmaBufFD(first, int(size)); failed != nil {
			fd = -1
		}
		d.visible = scope(ordering)
		return nil
	})
	return fd, int(m.Address() - first), err
}
