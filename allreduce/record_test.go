package allreduce

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/tuner"
)

func sampleMember() member {
	return member{Process: "p", LaunchRank: 3, WireVersion: 2, Settings: "a=b\nc=d", Host: "h", Machine: "m", PID: 77, Location: "r/n",
		Transports: []endpoint{{"shm", "x", "y"}, {"tcp", "10.0.0.1:5", ""}}, Profile: tuner.Default(), Unavailable: []openFailure{{"verbs", "no device", true}, {}}}
}

// TestMemberRecord checks that every field survives encoding and decoding.
func TestMemberRecord(t *testing.T) {
	m, got := sampleMember(), member{}
	for i := range reflect.TypeFor[member]().NumField() {
		require.False(t, reflect.ValueOf(m).Field(i).IsZero(), "sampleMember does not set field %d", i)
	}
	require.NoError(t, got.decode(m.encode()))
	assert.Equal(t, m, got)
	m = member{Host: "h"}
	require.NoError(t, got.decode(m.encode()))
	assert.Equal(t, m, got)
}

func FuzzMemberRecord(f *testing.F) {
	m := sampleMember()
	f.Add(m.encode())
	f.Add([]byte{1})
	f.Fuzz(func(t *testing.T, b []byte) {
		var m, again member
		if m.decode(b) == nil {
			require.NoError(t, again.decode(m.encode()))
			assert.Equal(t, m, again)
		}
	})
}
