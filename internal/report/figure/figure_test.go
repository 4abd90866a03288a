package figure

import (
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// sizeLabels returns the labels of a size axis from lo to hi.
func sizeLabels(lo, hi float64) []string {
	var labels []string
	for _, tick := range (sizeTicks{}).Ticks(lo, hi) {
		if tick.Label != "" {
			labels = append(labels, tick.Label)
		}
	}
	return labels
}

func TestSizeTicks(t *testing.T) {
	assert.Equal(t, []string{"1K", "2K", "4K", "8K"}, sizeLabels(1<<10, 1<<13))

	wide := sizeLabels(4, math.Exp2(32))
	require.GreaterOrEqual(t, len(wide), 6)
	assert.LessOrEqual(t, len(wide), 12)
	assert.Equal(t, "4", wide[0])
}
