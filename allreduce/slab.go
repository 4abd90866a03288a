package allreduce

import (
	"errors"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// slab is memory from which Buffers are cut, so that a model's thousands of tensors take a few
// descriptors, mappings and registrations. Who has the turn owns it.
type slab struct {
	memory mem.Memory
	alloc  transport.Allocation
	shared transport.MemoryRegion // of the transport that shares memory, or nil
	region transport.MemoryRegion // of the message transport; may be the same
	block  *mem.Block             // the memory, where none is shared
	gaps   []gap                  // what no Buffer has: ascending, none next to another
	fresh  int                    // from this byte on nobody has had the memory: it is zero
}

// gap is a range of a slab.
type gap struct{ off, n int }

const (
	// slabLeast is the shortest slab in bytes.
	slabLeast = 256 << 10
	// slabPart is which part of all slabs' memory a new one has, unless a Buffer needs more: an eighth
	// is little to have for nothing, and makes 70 slabs of 10,000 Buffers. A Buffer that is longer has
	// a slab of its own, which goes when it does.
	slabPart = 8
	// line is a cache line in bytes: no two Buffers have one in common.
	line = 64
)

// cut takes n bytes, which are zero, out of a slab that has them, or of a new one.
func (g *Group) cut(n int) (s *slab, off int, err error) {
	total := 0
	for _, s := range g.slabs {
		if off, ok := s.take(n); ok {
			return s, off, nil
		}
		total += s.memory.Len()
	}
	size := max(n, slabLeast, total/slabPart)
	if s, err = g.newSlab(size); err != nil && size > n { // there may be room for the Buffer itself
		s, err = g.newSlab(n)
	}
	if err != nil {
		return nil, 0, err
	}
	g.slabs = append(g.slabs, s)
	off, _ = s.take(n)
	return s, off, nil
}

// newSlab makes a slab of n bytes.
func (g *Group) newSlab(n int) (*slab, error) {
	s := &slab{gaps: []gap{{0, n}}}
	if err := s.open(g, n); err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

func (s *slab) open(g *Group, n int) (err error) {
	if g.local != nil {
		if s.alloc, err = g.local.SharedMemory.Alloc(n); err != nil {
			return err
		}
		if s.shared, err = g.local.SharedMemory.Share(s.alloc); err != nil {
			return err
		}
		s.memory = s.shared.Memory()
		if g.sharedTr == nil { // messages go over the same transport
			s.region = s.shared
			return nil
		}
	} else {
		if s.block, err = mem.AllocWith(n, mem.AllocOptions{HugePages: true}); err != nil {
			return err
		}
		s.memory = s.block.Memory()
	}
	var excluded error
	if s.region, excluded, err = staging.TryRegister(g.tr, s.memory); excluded != nil {
		g.cfg.Logger.Warn("a buffer cannot be registered; collectives take longer on it", "err", excluded)
	}
	return err
}

// close gives back what open took.
func (s *slab) close() error {
	var errs []error
	if s.region != nil && s.region != s.shared {
		errs = append(errs, s.region.Close())
	}
	if s.shared != nil {
		errs = append(errs, s.shared.Close())
	}
	if s.alloc != nil {
		errs = append(errs, s.alloc.Close())
	}
	if s.block != nil {
		errs = append(errs, s.block.Close())
	}
	return errors.Join(errs...)
}

// take hands out n zero bytes, if a gap has them.
func (s *slab) take(n int) (off int, ok bool) {
	i := slices.IndexFunc(s.gaps, func(g gap) bool { return g.n >= n })
	if i < 0 {
		return 0, false
	}
	g := &s.gaps[i]
	off = g.off
	if g.off, g.n = off+n, g.n-n; g.n == 0 {
		s.gaps = slices.Delete(s.gaps, i, i+1)
	}
	if off < s.fresh {
		clear(s.memory.Bytes()[off:min(off+n, s.fresh)])
	}
	s.fresh = max(s.fresh, off+n)
	return off, true
}

// put takes n bytes back.
func (s *slab) put(off, n int) {
	i := s.gapFrom(off)
	s.gaps = slices.Insert(s.gaps, i, gap{off, n})
	for _, k := range []int{i, i - 1} { // with the one behind, then with the one before
		if k >= 0 && k+1 < len(s.gaps) && s.gaps[k].off+s.gaps[k].n == s.gaps[k+1].off {
			s.gaps[k].n += s.gaps[k+1].n
			s.gaps = slices.Delete(s.gaps, k+1, k+2)
		}
	}
}

// gapFrom is the index of the first gap that ends after off.
func (s *slab) gapFrom(off int) int {
	i, _ := slices.BinarySearchFunc(s.gaps, off, func(g gap, off int) int { return g.off + g.n - 1 - off })
	return i
}

// holds says that Buffers have all of n bytes.
func (s *slab) holds(off, n int) bool {
	if len(s.gaps) == 0 || off+n <= s.gaps[0].off { // most often
		return true
	}
	i := s.gapFrom(off)
	return i == len(s.gaps) || s.gaps[i].off >= off+n
}

// empty says that no Buffer is left.
func (s *slab) empty() bool { return len(s.gaps) == 1 && s.gaps[0].n == s.memory.Len() }
