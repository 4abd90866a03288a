//go:build linux && cgo

package cuda

import (
	"errors"
	"hash/crc32"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/accel"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
)

func TestChecksum(t *testing.T) {
	random := testenv.Rand(t)
	d := openDevice(t)
	s := newStream(t, d)

	data := make([]byte, 8*checksumRow)
	for i := range data {
		data[i] = byte(random.Uint32())
	}
	m := allocate(t, d, len(data))
	require.NoError(t, copySync(s, m, mem.Bytes(data)))

	lengths := []int{checksumRow, 2*checksumRow + 1, 4*checksumRow - 1, 2*checksumRow + random.IntN(5*checksumRow)}
	for _, n := range lengths {
		for _, offset := range []int{0, 1 + random.IntN(15)} {
			got, err := s.(accel.Checksummer).Checksum(m.Slice(offset, n))
			require.NoError(t, err)
			assert.Equal(t, crc32.ChecksumIEEE(data[offset:][:n]), got, "%d bytes at offset %d", n, offset)
		}
	}

	_, err := s.(accel.Checksummer).Checksum(m.Slice(0, checksumRow-1))
	assert.ErrorIs(t, err, errors.ErrUnsupported)
}
