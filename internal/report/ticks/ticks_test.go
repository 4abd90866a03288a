package ticks

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestRound(t *testing.T) {
	for _, test := range []struct {
		lo, hi float64
		limit  int
		want   string
	}{
		{lo: 0, hi: 11.5, limit: 6, want: "0 2 4 6 8 10"},
		{lo: 0, hi: 99, limit: 10, want: "0 10 20 30 40 50 60 70 80 90"},
		{lo: 0, hi: 100, limit: 10, want: "0 20 40 60 80 100"}, // steps of 10 would need 11 ticks
		{lo: 0, hi: 10000, limit: 10, want: "0 2000 4000 6000 8000 10000"},
		{lo: 0.05, hi: 0.45, limit: 6, want: "0.1 0.2 0.3 0.4"},
		{lo: -1, hi: 17, limit: 6, want: "0 5 10 15"},
	} {
		var labels []string
		for _, tick := range Round(test.lo, test.hi, test.limit) {
			labels = append(labels, tick.Label)
		}
		assert.Equal(t, test.want, strings.Join(labels, " "), "%v to %v", test.lo, test.hi)
	}
}
