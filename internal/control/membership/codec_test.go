package membership

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLargeRecord(t *testing.T) {
	m := Member{
		ID:           "id",
		Slot:         1,
		WorldSize:    2,
		LaunchRank:   3,
		Host:         "host",
		PID:          4,
		PIDNamespace: "ns",
		HostsStore:   true,
	}
	want := Record{
		ID:          1 << 63,
		Generation:  5,
		Members:     slices.Repeat([]Member{m}, 10_000),
		SuspectLink: []int{1, 2},
	}

	b := encode(&want)
	require.Less(t, len(b), deflateAbove) // so it has been compressed

	var got Record
	require.NoError(t, decode(b, &got))
	require.Equal(t, want, got)

	truncated := b[:len(b)/2]
	require.ErrorIs(t, decode(truncated, &got), errMalformed)
}

// emptyMessages returns a new message of each type.
func emptyMessages() []message {
	return []message{&Record{}, &Abort{}, &Departure{}, &presence{}, &summary{}, &gathered{}, &agreement{}, new(duplicates), &reply{}}
}

// FuzzDecode checks that whatever decodes as some message survives a round trip.
func FuzzDecode(f *testing.F) {
	for _, m := range emptyMessages() {
		f.Add(encode(m))
	}
	f.Add(encode(&Record{Members: []Member{{ID: "a"}}}))

	f.Fuzz(func(t *testing.T, b []byte) {
		again := emptyMessages()
		for i, m := range emptyMessages() {
			if err := decode(b, m); err != nil {
				continue
			}
			require.NoError(t, decode(encode(m), again[i]))
			require.Equal(t, m, again[i])
		}
	})
}
