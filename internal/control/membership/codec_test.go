package membership

import (
	"encoding/binary"
	"encoding/hex"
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

// The saved state of a store can hold values of earlier releases, which end before the latest fields.
func TestValuesOfEarlierReleases(t *testing.T) {
	m := Member{ID: "abcd", Slot: 1, WorldSize: 3, LaunchRank: 1, Host: "host", PID: 4, Process: 5, Beacon: "tcp:a", Late: true}
	running := Record{ID: 1, Generation: 2, Fence: 9, Size: 3, Members: []Member{m}, Evicted: []string{"b"}, Lost: []int{0}}
	withReasons := running
	withReasons.Reasons = []Reason{{Text: "exited"}}
	vote := Vote{Collectives: 7, Exclude: []int{0}, reasons: []Reason{{Text: "stuck"}}}

	const record = "0302120406000000000002086162636408686f7374000a7463703a61020602080a0000020000020262020000"
	tests := []struct {
		stored    string
		got, want message
	}{
		{record, &Record{}, &running},
		{record + "02000c657869746564", &Record{}, &withReasons},
		{"03021200000000020000000000020004020400", &Record{}, &Record{ID: 1, Fence: 9, Finished: true, Lost: []int{0}, Closed: []int{1, 2}}},
		{"030200086162636408686f7374000a7463703a61020602080a00000200000002", &presence{}, &presence{version: 1, self: m, ready: true}},
		{"030402020000000000000200000e000000000002000a737475636b", &presence{}, &presence{version: 2, record: 1, voted: true, vote: vote}},
	}
	for _, test := range tests {
		stored, err := hex.DecodeString(test.stored)
		require.NoError(t, err)
		require.NoError(t, decode(stored, test.got))
		require.Equal(t, test.want, test.got)
	}
}
