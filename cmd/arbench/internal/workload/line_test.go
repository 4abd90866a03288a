package workload

import (
	"context"
	"os"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/mem"
)

// openLines returns both ranks' ends of a new Line.
func openLines(t *testing.T) []*Line {
	path, err := CreateLine()
	require.NoError(t, err)
	defer os.Remove(path)

	var lines []*Line
	for rank := range 2 {
		line, err := OpenLine(path, rank)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, line.Close()) })
		lines = append(lines, line)
	}
	return lines
}

func TestRoundTrip(t *testing.T) {
	lines := openLines(t)
	var wg sync.WaitGroup
	for _, line := range lines {
		wg.Go(func() {
			ns, err := line.roundTrip(t.Context())
			assert.NoError(t, err)
			assert.Positive(t, ns)
		})
	}
	wg.Wait()

	count := mem.SliceOf[uint64](lines[0].mapping)[0]
	assert.EqualValues(t, 2*probeBatches*probeTrips, count)
}

func TestRoundTripWithoutPartner(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := openLines(t)[0].roundTrip(ctx)
	assert.ErrorIs(t, err, context.Canceled)
}
