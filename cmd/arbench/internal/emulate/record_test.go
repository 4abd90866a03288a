package emulate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestStrainAtItsLimits(t *testing.T) {
	const ms = time.Millisecond
	spec := Spec{Hosts: 4, Gbit: 1}
	fullLinks := Record{Packets: 1, Transmission: 4000 * ms, Active: 1000 * ms}
	longDelay := Record{Packets: 1, Transmission: 1, Delay: 4000 * ms, Active: 1000 * ms}

	tests := []struct {
		name    string
		traffic Record
		field   func(*Record) *time.Duration
		limit   time.Duration
	}{
		{"lateness on full links", fullLinks, lateness, 600 * ms},
		{"lateness with a long delay", longDelay, lateness, 600 * ms},
		{"load on full links", fullLinks, cpu, time.Duration(loadLimit() * float64(time.Second))},
		{"load with a long delay", longDelay, cpu, 200 * ms},
	}
	for _, test := range tests {
		*test.field(&test.traffic) = test.limit - ms
		assert.Less(t, spec.Strain(test.traffic), 1.0, test.name)

		*test.field(&test.traffic) = test.limit + ms
		assert.Greater(t, spec.Strain(test.traffic), 1.0, test.name)
	}
	assert.Zero(t, spec.Strain(Record{CPU: time.Second}), "without packets")
}

func lateness(r *Record) *time.Duration { return &r.Lateness }
func cpu(r *Record) *time.Duration      { return &r.CPU }

// TestFeasible draws overloaded networks. The same traffic must fit on the one that replaces each.
func TestFeasible(t *testing.T) {
	random := testenv.Rand(t)
	upTo := func(d time.Duration) time.Duration { return 1 + time.Duration(random.Int64N(int64(d))) }

	for range 1000 {
		spec := Draw(random.Uint64())
		r := Record{Packets: 1, Delay: upTo(time.Second), Transmission: upTo(time.Second), Lateness: upTo(time.Second), CPU: upTo(time.Second)}
		r.Active = r.Transmission + upTo(time.Second)
		if spec.Strain(r) <= 1 {
			continue
		}

		slower := spec.Feasible(r)
		require.NoError(t, slower.Check(), slower.Flags())
		require.Less(t, slower.Gbit, spec.Gbit)
		require.GreaterOrEqual(t, slower.Gbit, MinGbit)
		require.NotRegexp(t, `\.\d{5}`, slower.Flags())
		if slower.Gbit == MinGbit {
			continue
		}

		r.Transmission = time.Duration(float64(r.Transmission) * spec.Gbit / slower.Gbit)
		require.LessOrEqual(t, slower.Strain(r), 1.0/headroom+1e-6, "%s, %+v", spec.Flags(), r)
	}
}
