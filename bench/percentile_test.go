package bench

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestPercentiles(t *testing.T) {
	list, err := ParsePercentiles("min,50,p99.9,p50, max,p0,p100")
	if want := []Percentile{"min", "p50", "p99.9", "max", "p0", "p100"}; err != nil || !slices.Equal(list, want) {
		t.Errorf("%v, %v; want %v", list, err, want)
	}
	var thousand []float64
	for i := range 1000 {
		thousand = append(thousand, float64(1000-i))
	}
	got := percentilesOf(thousand, list)
	for p, want := range map[Percentile]float64{"min": 1, "p0": 1, "p50": 500, "p99.9": 999, "max": 1000, "p100": 1000} {
		if got[p] != want {
			t.Errorf("%s is %v; want %v", p, got[p], want)
		}
	}
	for _, text := range []string{"", "p", "p101", "p-1", "-1", "median", "pNaN", "50,,99", "pp50"} {
		if list, err := ParsePercentiles(text); err == nil {
			t.Errorf("ParsePercentiles(%q) = %v, want an error", text, list)
		}
	}
}

func TestQuantiles(t *testing.T) {
	var hundred []float64
	for i := 100; i >= 1; i-- {
		hundred = append(hundred, float64(i))
	}
	cases := map[string]struct {
		times []float64
		want  Quantiles
	}{
		"none":    {nil, Quantiles{}},
		"one":     {[]float64{7}, Quantiles{7, 7, 7, 7, 7}},
		"two":     {[]float64{9, 1}, Quantiles{1, 1, 9, 9, 9}},
		"hundred": {hundred, Quantiles{1, 50, 95, 99, 100}},
	}
	for name, c := range cases {
		assert.Equal(t, c.want, quantilesOf(c.times), name)
	}
	assert.EqualValues(t, 100, hundred[0], "quantilesOf sorted its caller's slice")
}
