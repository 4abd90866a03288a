package preempt

import (
	"fmt"
	"hash/crc32"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestCopyMatchesBuiltin(t *testing.T) {
	const piece = MaxBytes / 4
	original := make([]int32, 4*piece)
	for i := range original {
		original[i] = int32(i)
	}

	for _, tt := range []struct{ dst, src, dstLen, srcLen int }{
		{0, 0, 0, 0},
		{0, 9, 5, 3},
		{0, 2 * piece, piece + 1, 2 * piece},
		{2 * piece, 0, 2 * piece, piece + 1},
		{0, 1, 2*piece + 7, 2*piece + 7},
		{1, 0, 2*piece + 7, 2*piece + 7},
		{piece + 1, 0, 2 * piece, 2 * piece},
		{5, 5, 3 * piece, 3 * piece},
	} {
		got, want := slices.Clone(original), slices.Clone(original)
		wantLen := copy(want[tt.dst:][:tt.dstLen], want[tt.src:][:tt.srcLen])
		assert.Equal(t, wantLen, Copy(got[tt.dst:][:tt.dstLen], got[tt.src:][:tt.srcLen]), "%+v", tt)
		assert.True(t, slices.Equal(want, got), "%+v", tt)
	}
}

func TestClear(t *testing.T) {
	for _, n := range []int{0, 1, MaxBytes, 2*MaxBytes + 1} {
		b := slices.Repeat([]byte{1}, n+1)
		Clear(b[:n])
		assert.Equal(t, n, slices.Index(b, 1))
	}
}

func TestUpdateCRC32(t *testing.T) {
	b := slices.Repeat([]byte{1, 2, 3}, MaxBytes-1)
	assert.Equal(t, crc32.ChecksumIEEE(b), UpdateCRC32(0, b))
}

func TestPreemptible(t *testing.T) {
	dst, src := make([]byte, 8*MaxBytes), make([]byte, 8*MaxBytes)
	testenv.CheckPreemptible(t, dst, func() { Copy(dst, src) })
	testenv.CheckPreemptible(t, dst, func() { Clear(dst) })
}

func BenchmarkCopy(b *testing.B) {
	for _, n := range []int{8, 64 << 10, 256 << 20} {
		dst, src := slices.Repeat([]byte{1}, n), slices.Repeat([]byte{1}, n)
		b.Run(fmt.Sprintf("%d/builtin", n), func(b *testing.B) {
			b.SetBytes(int64(n))
			for b.Loop() {
				copy(dst, src)
			}
		})
		b.Run(fmt.Sprintf("%d/pieces", n), func(b *testing.B) {
			b.SetBytes(int64(n))
			for b.Loop() {
				Copy(dst, src)
			}
		})
	}
}
