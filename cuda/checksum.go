//go:build linux && cgo

package cuda

import (
	"errors"
	"fmt"
	"hash/crc32"
	"sync"
	"unsafe"

	"github.com/ringo-ccl/ringo/internal/engine/accel"
	"github.com/ringo-ccl/ringo/internal/sys/crc"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// The GPU does not compute a CRC itself. It divides the memory into rows, and folds them into a single row that leaves the same
// remainder. The host then takes the CRC of that row, and of the bytes after the last whole row:
//
//	memory   | row 0 | row 1 | row 2  | rest |
//	host     |     zeros     | folded | rest |
//
// Each thread folds one column of 32-bit words by Horner's rule. It multiplies its sum by x^(8·checksumRow), and adds the next word.

const (
	checksumKernel = "fold_crc"

	// checksumRow is the size of a row in bytes. It gives nearly every multiprocessor of a large GPU a block.
	checksumRow = 128 * threadsPerBlock * 4
)

// checksumParams is the parameter of checksumKernel. It mirrors struct crc_rows in kernels/reduce.cu.
type checksumParams struct {
	dst    uint64
	src    uint64
	rows   uint64
	factor uint32 // the remainder of x^(8·checksumRow)
}

// checksumScratch holds the folded row. A device keeps it from its first use on, because freeing GPU memory waits for all
// kernels of the program.
type checksumScratch struct {
	mu     sync.Mutex // held during a checksum
	folded mem.Memory // on the GPU
	host   []byte     // for the folded row and the rest
}

// destroy frees the memory. The device's context must be current.
func (c *checksumScratch) destroy() {
	if c.folded.Len() > 0 {
		_ = memFree(c.folded.Address()) // fails only if the GPU is lost
	}
}

var _ accel.Checksummer = (*stream)(nil)

// Checksum implements accel.Checksummer.
func (s *stream) Checksum(m mem.Memory) (uint32, error) {
	rows := m.Len() / checksumRow
	if rows == 0 {
		return 0, fmt.Errorf("%v: checksum of %d bytes, want at least %d: %w", s.d, m.Len(), checksumRow, errors.ErrUnsupported)
	}

	scratch := &s.d.checksum
	scratch.mu.Lock()
	defer scratch.mu.Unlock()

	if scratch.host == nil {
		folded, err := s.d.Alloc(checksumRow)
		if err != nil {
			return 0, fmt.Errorf("%w: %w", errors.ErrUnsupported, err)
		}
		scratch.folded = folded
		scratch.host = make([]byte, 2*checksumRow)
	}

	p := &checksumParams{
		dst:    uint64(scratch.folded.Address()),
		src:    uint64(m.Address()),
		rows:   uint64(rows),
		factor: crc.Shift(crc.One, checksumRow),
	}
	s.launch(checksumKernel, checksumKernel, blocksForThreads(checksumRow/4), unsafe.Pointer(p))

	rest := m.Slice(rows*checksumRow, m.Len()%checksumRow)
	onHost := scratch.host[:checksumRow+rest.Len()]
	foldedErr := s.Copy(mem.Bytes(onHost[:checksumRow]), scratch.folded)
	restErr := s.Copy(mem.Bytes(onHost[checksumRow:]), rest)
	if err := errors.Join(foldedErr, restErr, reduce.Synchronize(s)); err != nil {
		return 0, err
	}

	return crc32.Update(crc.OfZeros((rows-1)*checksumRow), crc32.IEEETable, onHost), nil
}
