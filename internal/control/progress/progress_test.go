package progress

import (
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestParse(t *testing.T) {
	for _, want := range []Report{
		{Kind: Running},
		{Kind: Stopped, Step: 7},
		{Kind: Loss, Step: 3, Steps: 10, Loss: 1e-9},
		{Kind: Loss, Step: 3, Loss: math.Inf(1)},
	} {
		got, ok := Parse("[rank 0] " + want.String() + "\n")
		assert.True(t, ok)
		assert.Equal(t, want, got)
	}

	for _, line := range []string{"", "stopped at step 3", prefix + "stopped", prefix + "loss 1 at step -1 of 2"} {
		_, ok := Parse(line)
		assert.False(t, ok, line)
	}
}

func FuzzParse(f *testing.F) {
	f.Add(prefix + "loss NaN at step 1 of 2")
	f.Add("0: " + prefix + "running at step 0")
	f.Fuzz(func(t *testing.T, line string) {
		r, ok := Parse(line)
		if !ok {
			return
		}
		again, ok := Parse(r.String())
		assert.True(t, ok)
		assert.Equal(t, r.String(), again.String()) // as text, because the loss may be NaN
	})
}
