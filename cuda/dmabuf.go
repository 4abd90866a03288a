//go:build linux && cgo

package cuda

import (
	"errors"
	"fmt"
	"os"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/mem"
)

var _ extension.DMABufExporter = (*device)(nil)

// ExportDMABuf exports the pages that contain m as a DMA-BUF. If the driver cannot, it returns fd
// -1, and the caller may still register the addresses through nvidia-peermem.
//
// On many GPUs, a NIC's writes are not visible to kernels or peer GPUs until they are flushed. No NIC can
// write to the GPU before the first call of ExportDMABuf, so until then the Flush method of its streams does
// nothing. ExportDMABuf turns flushing on by setting d.visible to what the GPU guarantees without a flush.
func (d *device) ExportDMABuf(m mem.Memory) (fd, off int, err error) {
	if !d.gpu.supportsRDMA() {
		return 0, 0, fmt.Errorf("%s: %w: the GPU does not support GPUDirect RDMA", d.name, errors.ErrUnsupported)
	}
	ordering, canFlush := d.gpu.rdmaOrdering()
	if ordering < scopeAllDevices && !canFlush {
		return 0, 0, fmt.Errorf("%s: the driver cannot flush GPUDirect RDMA writes; upgrade it", d.name)
	}

	// The driver exports only whole pages.
	pageMask := uintptr(os.Getpagesize() - 1)
	start := m.Address() &^ pageMask
	end := (m.Address() + uintptr(m.Len()) + pageMask) &^ pageMask

	err = d.do("cuMemGetHandleForAddressRange", func() error {
		// Ignore the error, because not all memory supports this setting. For such memory, the application must
		// synchronize after its own copies, as docs/guides/cuda.md says.
		_ = setSyncMemops(m.Address())

		var exportErr error
		fd, exportErr = dmaBufFD(start, int(end-start))
		if exportErr != nil {
			fd = -1
		}

		// Either kind of registration lets a NIC write to this GPU, so start flushing.
		d.visible.Store(int64(ordering))
		return nil
	})
	return fd, int(m.Address() - start), err
}
