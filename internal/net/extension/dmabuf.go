package extension

import "github.com/ringo-ccl/ringo/mem"

// DMABufExporter is a device whose memory can be made accessible to other devices, such as NICs.
type DMABufExporter interface {
	mem.Device
	// ExportDMABuf returns the file descriptor of a Linux DMA-BUF that contains m, and m's byte
	// offset in it. The caller must close the descriptor. If fd is -1, DMA-BUF is unavailable, but
	// a peer-memory kernel module may still allow m to be registered by address. An error means
	// that neither method can be used. It wraps errors.ErrUnsupported if the device never offers one.
	ExportDMABuf(m mem.Memory) (fd, off int, err error)
}
