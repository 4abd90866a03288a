package quantile

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestOf(t *testing.T) {
	values := []int{40, 10, 30, 20}
	for q, want := range map[float64]int{0: 10, 0.01: 20, 0.5: 30, 0.75: 40, 1: 40} {
		assert.Equal(t, want, Of(values, q), "quantile %v", q)
	}
	assert.Equal(t, []int{40, 10, 30, 20}, values, "the argument was modified")

	assert.Equal(t, 20, Of([]int{30, 10, 20}, 0.5), "median of an odd number of values")
	assert.Equal(t, 7, Of([]int{7}, 0.99), "a single value")
}
