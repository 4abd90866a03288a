package transporttest

import (
	"bytes"
	"encoding/binary"

	"github.com/ringo-ccl/ringo/transport"
)

// region is registered memory of the kind under test.
type region struct {
	transport.MemoryRegion
	rank *rank
	b    []byte
	free func() error // frees the memory; nil after release
}

// region allocates and registers n zeroed bytes.
func (r *rank) region(n int) *region {
	r.Helper()
	m, free, err := r.cfg.Alloc(r.kind, n)
	if err != nil {
		r.Skipf("cannot allocate %v memory: %v", r.kind, err)
	}
	mr, err := r.tr.Register(m)
	if err != nil {
		free()
		r.Fatalf("rank %d: Register: %v", r.n, err)
	}
	reg := &region{MemoryRegion: mr, rank: r, b: r.cfg.Bytes(m), free: free}
	clear(reg.b) // device memory is uninitialized
	r.regions = append(r.regions, reg)
	return reg
}

// release closes the region and frees its memory. It is idempotent.
func (reg *region) release() error {
	if reg.free == nil {
		return nil
	}
	if err := reg.Close(); err != nil {
		return err
	}
	free := reg.free
	reg.free = nil
	return free()
}

// filled returns a region that holds pattern(n, seed).
func (r *rank) filled(n int, seed uint64) *region {
	r.Helper()
	reg := r.region(n)
	fill(reg.b, seed)
	return reg
}

// wantBytes checks that the bytes at off equal want.
func (reg *region) wantBytes(what string, off int, want []byte) {
	reg.rank.Helper()
	got := reg.b[off : off+len(want)]
	if bytes.Equal(got, want) {
		return
	}
	for i := range want {
		if got[i] != want[i] {
			reg.rank.Errorf("%s: byte %d of %d is %#x, want %#x", what, i, len(want), got[i], want[i])
			return
		}
	}
}

// fill writes a non-repeating pseudorandom pattern determined by seed.
func fill(b []byte, seed uint64) {
	for i := uint64(0); len(b) > 0; i++ {
		// The finalizer of splitmix64.
		x := (seed<<32 + i + 1) * 0x9e3779b97f4a7c15
		x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
		x = (x ^ x>>27) * 0x94d049bb133111eb
		x ^= x >> 31
		if len(b) >= 8 {
			binary.LittleEndian.PutUint64(b, x)
			b = b[8:]
			continue
		}
		for j := range b {
			b[j] = byte(x >> (8 * j))
		}
		return
	}
}

// pattern returns n bytes initialized by fill.
func pattern(n int, seed uint64) []byte {
	b := make([]byte, n)
	fill(b, seed)
	return b
}
