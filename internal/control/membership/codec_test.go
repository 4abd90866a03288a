package membership

import (
	"encoding/binary"
	"math"
	"slices"
	"strings"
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

func TestRepeatedStringsAreStoredOnce(t *testing.T) {
	first, second := strings.Repeat("a", 1000), strings.Repeat("b", 1000)
	want := gathered{values: slices.Repeat([]string{first, "", second, "c"}, 100)}

	b := encode(&want)
	require.Equal(t, byte(formatPlain), b[0])
	require.Less(t, len(b), 2*(len(first)+len(second)))

	var got gathered
	require.NoError(t, decode(b, &got))
	require.Equal(t, want, got)
}

func TestReferenceOutOfRange(t *testing.T) {
	for _, reference := range [][2]int64{{-4, -1}, {-4, 100}, {-100, 0}, {math.MinInt64, 0}, {-4, math.MaxInt64}} {
		b := []byte{formatPlain, 0, 0, 0} // a reply up to its status
		b = binary.AppendVarint(b, reference[0])
		b = binary.AppendVarint(b, reference[1])
		require.ErrorIs(t, decode(b, new(reply)), errMalformed, "negated length and offset: %v", reference)
	}
}

// emptyMessages returns a new message of each type.
func emptyMessages() []message {
	return []message{&Record{}, &Abort{}, &Departure{}, &presence{}, &summary{}, &gathered{}, &agreement{}, new(duplicates), &reply{},
		&request{}, &response{}, &History{}}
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

// The saved state of a store can hold records that end before the field Reasons.
func TestRecordWithoutReasons(t *testing.T) {
	want := Record{ID: 1, Generation: 2, Members: []Member{{ID: "a"}}, Evicted: []string{"b"}}
	encoded := encode(&want)
	require.Zero(t, encoded[len(encoded)-1], "the number of reasons")

	var got Record
	require.NoError(t, decode(encoded[:len(encoded)-1], &got))
	require.Equal(t, want, got)
}
