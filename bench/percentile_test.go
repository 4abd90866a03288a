package bench

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// countdown returns n, n-1, ..., 1.
func countdown(n int) []float64 {
	var values []float64
	for i := n; i >= 1; i-- {
		values = append(values, float64(i))
	}
	return values
}

func TestPercentiles(t *testing.T) {
	list, err := ParsePercentiles("min,50,p99.9,p50, max,p0,p100")
	require.NoError(t, err)
	assert.Equal(t, []Percentile{"min", "p50", "p99.9", "max", "p0", "p100"}, list)

	want := map[Percentile]float64{"min": 1, "p0": 1, "p50": 500, "p99.9": 999, "max": 1000, "p100": 1000}
	assert.Equal(t, want, percentilesOf(countdown(1000), list))
}

func TestInvalidPercentiles(t *testing.T) {
	for _, text := range []string{"", "p", "p101", "p-1", "-1", "median", "pNaN", "50,,99", "pp50"} {
		_, err := ParsePercentiles(text)
		assert.Error(t, err, "%q", text)
	}
}

func TestQuantiles(t *testing.T) {
	hundred := countdown(100)
	cases := map[string]struct {
		times []float64
		want  Quantiles
	}{
		"none":    {nil, Quantiles{}},
		"one":     {[]float64{7}, Quantiles{Min: 7, P50: 7, P95: 7, P99: 7, Max: 7}},
		"two":     {[]float64{9, 1}, Quantiles{Min: 1, P50: 1, P95: 9, P99: 9, Max: 9}},
		"hundred": {hundred, Quantiles{Min: 1, P50: 50, P95: 95, P99: 99, Max: 100}},
	}
	for name, c := range cases {
		assert.Equal(t, c.want, quantilesOf(c.times), name)
	}
	assert.EqualValues(t, 100, hundred[0], "quantilesOf sorted its caller's slice")
}
