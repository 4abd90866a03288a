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
	data []byte       // a view of the memory that the host can access
	free func() error // frees the memory; nil after release
}

// region allocates and registers n zeroed bytes.
func (r *rank) region(n int) *region {
	r.Helper()
	m, free, err := r.cfg.Alloc(r.kind, n)
	if err != nil {
		skipKind(r, r.kind, err)
	}
	mr, err := r.tr.Register(m)
	if err != nil {
		free()
		r.Fatalf("rank %d: Register: %v", r.number, err)
	}

	reg := &region{MemoryRegion: mr, rank: r, data: r.cfg.Bytes(m), free: free}
	clear(reg.data) // device memory is uninitialized
	r.regions = append(r.regions, reg)
	return reg
}

// filled returns a region that holds pattern(n, seed).
func (r *rank) filled(n int, seed uint64) *region {
	r.Helper()
	reg := r.region(n)
	fill(reg.data, seed)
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

// wantBytes checks that the bytes at off equal want.
func (reg *region) wantBytes(what string, off int, want []byte) {
	reg.rank.Helper()
	got := reg.data[off : off+len(want)]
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

// fill writes a non-repeating pseudorandom pattern determined by seed. A shorter pattern is a prefix
// of a longer one with the same seed.
func fill(b []byte, seed uint64) {
	state := seed<<32 + 1
	for len(b) >= 8 {
		binary.LittleEndian.PutUint64(b, splitmix64(state))
		b = b[8:]
		state++
	}

	var last [8]byte
	binary.LittleEndian.PutUint64(last[:], splitmix64(state))
	copy(b, last[:])
}

// splitmix64 returns the nth output of the SplitMix64 generator.
func splitmix64(n uint64) uint64 {
	x := n * 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// pattern returns n bytes initialized by fill.
func pattern(n int, seed uint64) []byte {
	b := make([]byte, n)
	fill(b, seed)
	return b
}
