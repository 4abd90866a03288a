package p2p

import (
	"testing"

	"github.com/stretchr/testify/require"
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
