package figure

import (
	"math"
	"strings"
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

func TestSVGSuitsAnyPage(t *testing.T) {
	p := New("x", "y")
	p.X.Min, p.X.Max = 1, 8

	var svg strings.Builder
	require.NoError(t, Write(&svg, p, Height, "svg"))
	assert.Contains(t, svg.String(), `<path d="M0,0L648,0L648,396L0,396Z" style="fill:#FFFFFF" />`)
	assert.Equal(t, strings.Count(svg.String(), "<text"), strings.Count(svg.String(), ",sans-serif;"))
}
