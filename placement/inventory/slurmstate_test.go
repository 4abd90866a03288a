package inventory

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestNodeStates(t *testing.T) {
	accepts := func(state string, opts Options) bool {
		c, err := Parse(opts, File{Text: []byte("NodeName=n State=" + state)})
		require.NoError(t, err)
		return c.Nodes[0].Unavailable == ""
	}

	for _, state := range []string{"", "UNKNOWN", "idle", "MIXED+PLANNED", "IDLE+CLOUD+POWERED_DOWN", "IDLE~", "ALLOCATED+COMPLETING"} {
		assert.True(t, accepts(state, Options{}), state)
	}
	for _, state := range []string{"down", "MIXED+DRAIN", "IDLE*", "IDLE+NOT_RESPONDING", "IDLE+INVALID_REG", "IDLE+REBOOT_ISSUED", "IDLE%"} {
		assert.False(t, accepts(state, Options{Reservation: true}), state)
	}
	for _, state := range []string{"IDLE+MAINTENANCE+RESERVED", "MIXED+RESERVED", "MAINT", "IDLE$"} {
		assert.False(t, accepts(state, Options{}), state)
		assert.True(t, accepts(state, Options{Reservation: true}), state)
	}
}

func TestGPUsInUse(t *testing.T) {
	for _, test := range []struct {
		fields string
		used   float64
		warns  bool
	}{
		{"GresUsed=gpu:h100:3(IDX:0,2-3),nic:0 AllocTRES=cpu=4", 3, false},
		{"GresUsed=gpu:(null):2(IDX:0-1) AllocTRES=cpu=4", 2, false},
		{"GresUsed=gpu:h100:0(IDX:N/A) AllocTRES=cpu=4", 0, false},
		{"GresUsed=gpu:5 AllocTRES=cpu=4,gres/gpu=5", 5, false},
		{"CfgTRES=cpu=8,gres/gpu=8 AllocTRES=cpu=4", 0, false},
		{"CfgTRES=cpu=8 AllocTRES=", 0, false},
		{"CfgTRES=cpu=8 AllocTRES=cpu=4", 0, true},
	} {
		c, err := Parse(Options{}, File{Text: []byte("NodeName=n CPUTot=8 Gres=gpu:h100:8 " + test.fields)})
		require.NoError(t, err)
		assert.Equal(t, test.used, c.Nodes[0].Used[GPU], test.fields)
		assert.Equal(t, test.warns, len(c.Warnings) > 0, test.fields)
	}
}
