package p2p

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

func FuzzHeader(f *testing.F) {
	for _, h := range []header{
		{kind: statusPacket, flags: flagClosing | flagEnd, matched: 1 << 31, extra: maxExtra},
		{kind: messagePacket, tag: MaxTag, length: MaxBuffered, size: MaxBuffered},
		{kind: announcePacket, length: 1, size: 1 << 30},
		{kind: clearPacket, number: 7},
		{kind: dataPacket, length: maxBurst},
		{kind: referencePacket, size: 1 << 30},
	} {
		b := make([]byte, headerSize)
		h.put(b)
		f.Add(b)
	}

	f.Fuzz(func(t *testing.T, b []byte) {
		var h header
		if h.parse(b) != nil {
			return
		}
		require.LessOrEqual(t, h.kind, refusedPacket)
		require.GreaterOrEqual(t, min(h.length, h.size, h.tag), 0)
		require.LessOrEqual(t, h.length, maxUnmatchedData)
		if h.kind != dataPacket {
			require.LessOrEqual(t, h.length, h.size)
		}

		var again header
		encoded := make([]byte, headerSize)
		h.put(encoded)
		require.NoError(t, again.parse(encoded))
		require.Equal(t, h, again)
	})
}

// The sender and the receiver of a message choose independently whether to take the direct path.
func TestPlainHeaderEqualsGeneralOne(t *testing.T) {
	random := testenv.Rand(t)
	for range 100 {
		size := random.IntN(maxEagerLimit + 1)
		h := header{kind: messagePacket, matched: random.Uint32(), tag: random.IntN(MaxTag), datatype: reduce.Float32, length: size, size: size}

		var general, plain [headerSize]byte
		h.put(general[:])
		putPlainHeader(&plain, h.kind, h.matched, h.tag, h.datatype, size)
		require.Equal(t, general, plain)

		// Both parsers agree on this header, and on each that differs in one bit.
		for bit := -1; bit < 8*headerSize; bit++ {
			other := general
			if bit >= 0 {
				other[bit/8] ^= 1 << (bit % 8)
			}
			var want header
			isPlain := want.parse(other[:]) == nil && want.kind == messagePacket && want.flags == 0 && want.extra == 0

			s, matched, ok := parsePlainMessage(&other)
			require.Equal(t, isPlain, ok, "bit %d", bit)
			if ok {
				require.Equal(t, Status{Tag: want.tag, Type: want.datatype, Bytes: want.size}, s, "bit %d", bit)
				require.Equal(t, want.matched, matched, "bit %d", bit)
			}
		}
	}
}
