package membership

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

func FuzzRecord(f *testing.F) {
	f.Add(record{id: "A", label: "host, pid 1", worldSize: 3, value: []byte("v")}.encode())
	f.Add([]byte{3, 'a'})
	f.Add(record{label: string(make([]byte, 255))}.encode()) // longest label
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, err := decodeRecord(b); err == nil {
			assert.Equal(t, b, r.encode())
		}
	})
}

func FuzzUnpack(f *testing.F) {
	f.Add(pack([][]byte{nil, []byte("one"), []byte("another")}))
	f.Fuzz(func(t *testing.T, b []byte) {
		if values, err := unpack(b); err == nil {
			again, err := unpack(pack(values))
			assert.NoError(t, err)
			assert.True(t, slices.EqualFunc(values, again, slices.Equal[[]byte]))
		}
	})
}
