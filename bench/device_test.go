package bench

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestDevices gathers descriptions of very different lengths.
func TestDevices(t *testing.T) {
	const ranks = 3
	host := func(rank int) string { return strings.Repeat("x", 1000*rank) }

	newFakeWorld(ranks).run(t, func(g Group) error {
		local := HostDevice()
		local.Rank = g.Rank()
		local.Host = host(g.Rank())
		all, err := Devices(t.Context(), g, local)
		if g.Rank() != 0 {
			assert.Empty(t, all)
			return err
		}

		assert.Len(t, all, ranks)
		for rank, d := range all {
			assert.Equal(t, rank, d.Rank)
			assert.Equal(t, host(rank), d.Host)
			assert.NotZero(t, d.PID)
			assert.NotEmpty(t, d.Info)
			assert.Equal(t, -1, d.Number)
		}
		return err
	})
}
