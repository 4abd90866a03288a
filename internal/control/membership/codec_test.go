package membership

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLargeRecord(t *testing.T) {
	m := Member{ID: "id", Slot: 1, WorldSize: 2, LaunchRank: 3, Host: "host", PID: 4, PIDNamespace: "ns", HostsStore: true}
	want := Record{ID: 1 << 63, Generation: 5, Members: slices.Repeat([]Member{m}, 10_000), SuspectLink: []int{1, 2}}
	b := encode(&want)
	require.Less(t, len(b), deflateAbove)
	var got Record
	require.NoError(t, decode(b, &got))
	require.Equal(t, want, got)
	require.ErrorIs(t, decode(b[:len(b)/2], &got), errMalformed)
}

func FuzzDecode(f *testing.F) {
	messages := func() []message {
		return []message{&Record{}, &Abort{}, &Departure{}, &presence{}, &summary{}, &gathered{}, &agreement{}, new(duplicates), &reply{}}
	}
	for _, m := range append(messages(), &Record{Members: []Member{{ID: "a"}}}) {
		f.Add(encode(m))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		again := messages()
		for i, m := range messages() {
			if decode(b, m) == nil {
				require.NoError(t, decode(encode(m), again[i]))
				require.Equal(t, m, again[i])
			}
		}
	})
}
