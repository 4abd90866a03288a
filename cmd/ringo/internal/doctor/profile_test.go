package doctor

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestProfileHint(t *testing.T) {
	for _, tt := range []struct {
		name        string
		roundTrip   time.Duration
		linkRate    float64
		elapsedUS   float64
		environment []string
		want        bool
	}{
		{name: "rack", roundTrip: 30 * time.Microsecond, elapsedUS: 6500},
		{name: "zones of unknown rate", roundTrip: time.Millisecond, elapsedUS: 13500, want: true},
		{name: "zones of known rate", roundTrip: time.Millisecond, linkRate: 10, elapsedUS: 13500, want: true},
		{name: "rack of known rate", roundTrip: 30 * time.Microsecond, linkRate: 10, elapsedUS: 6500},
		{name: "has a profile", roundTrip: time.Millisecond, elapsedUS: 13500, environment: []string{"RINGO_PROFILE=p.json"}},
		{name: "only latency", roundTrip: time.Second, elapsedUS: 1e6},
		{name: "no round trip", elapsedUS: 13500},
	} {
		r := Report{WorldSize: 8}
		for rank := range r.WorldSize {
			k := Rank{Rank: rank, Tests: []Test{{Bytes: 4 << 20, Microseconds: tt.elapsedUS}}}
			k.Tuning = Tuning{RoundTrip: tt.roundTrip, LinkRate: tt.linkRate, LocalSize: 1}
			k.Environment = tt.environment
			r.Ranks = append(r.Ranks, k)
		}

		r.checkProfile()
		assert.Equal(t, tt.want, len(r.Findings) > 0, "%s: %v", tt.name, r.Findings)
		assert.NoError(t, r.Err(), tt.name)
	}
}
