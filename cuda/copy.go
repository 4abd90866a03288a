//go:build linux && cgo

package cuda

import (
	"slices"
	"unsafe"

	"github.com/ringo-ccl/ringo/mem"
)

// maxBatch is the number of copies that one kernel can run.
const maxBatch = 32

// copyParams is the parameter of the copy kernel. It mirrors struct batch in kernels/reduce.cu.
type copyParams struct {
	count  uint64
	copies [maxBatch]struct{ dst, src, n uint64 }
}

// A deviceCopy is a copy within a GPU or from a peer GPU.
type deviceCopy struct{ dst, src mem.Memory }

// conflictsWith reports whether the order of two copies matters.
func (c deviceCopy) conflictsWith(other deviceCopy) bool {
	return overlap(c.dst, other.dst) || overlap(c.dst, other.src) || overlap(c.src, other.dst)
}

func overlap(a, b mem.Memory) bool {
	return a.Address() < b.Address()+uintptr(b.Len()) && b.Address() < a.Address()+uintptr(a.Len())
}

// addToBatch adds c to s.batch instead of enqueuing it, so that several copies can share one driver call. The
// batch is enqueued when it is full, or when the stream gets any other kind of operation. The copies of a
// batch run concurrently, so if c must follow one of them, the batch is enqueued first and c starts the next.
func (s *stream) addToBatch(c deviceCopy) {
	if c.dst.Address() == c.src.Address() {
		return
	}
	if len(s.batch) == maxBatch || slices.ContainsFunc(s.batch, c.conflictsWith) {
		s.postBatch()
	}
	s.batch = append(s.batch, c)
}

// postBatch enqueues the copies that have been held back, with one driver call.
func (s *stream) postBatch() {
	batch := s.batch
	s.batch = s.batch[:0] // empty it first, because s.post below calls postBatch again

	switch len(batch) {
	case 0:
	case 1: // unlike a kernel, a plain copy leaves the GPU's multiprocessors to the application
		c := batch[0]
		s.post("cuMemcpyDtoDAsync", func() error { return copyDtoD(c.dst, c.src, s.handle) })
	default:
		s.launchCopies(batch)
	}
}

func (s *stream) launchCopies(batch []deviceCopy) {
	p := &copyParams{count: uint64(len(batch))}
	longest := 0
	for i, c := range batch {
		p.copies[i].dst = uint64(c.dst.Address())
		p.copies[i].src = uint64(c.src.Address())
		p.copies[i].n = uint64(c.dst.Len())
		longest = max(longest, c.dst.Len())
	}

	blocksPerCopy := min(blocksFor(longest), maxBlocks/len(batch))
	s.launch("copies", copyKernel, blocksPerCopy*len(batch), unsafe.Pointer(p))
}
