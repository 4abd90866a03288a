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
		{"CfgTRES=cpu=8 AllocTRES=cpu=4", 8, true},
		{"State=ALLOCATED", 8, true},
		{"State=MIXED", 8, true},
		{"CPUAlloc=2", 8, true},
		{"GresUsed=gpu:h100:0(IDX:N/A),shard:h100:64(8/8,8/8) AllocTRES=cpu=4", 8, true},
		{"GresUsed=gpu:h100:1(IDX:0),shard:h100:0(0/8,0/8) AllocTRES=cpu=4", 1, false},
	} {
		c, err := Parse(Options{}, File{Text: []byte("NodeName=n CPUTot=8 Gres=gpu:h100:8 " + test.fields)})
		require.NoError(t, err)
		assert.Equal(t, test.used, c.Nodes[0].Used[GPU], test.fields)
		assert.Equal(t, test.warns, len(c.Warnings) > 0, test.fields)
	}
}

func TestTasksNeedFreeCPUs(t *testing.T) {
	for fields, free := range map[string]int{
		"State=IDLE":                                      8,
		"State=ALLOCATED AllocTRES=cpu=64":                0,
		"State=ALLOCATED AllocTRES=cpu=60 GresUsed=gpu:0": 0,
		"State=MIXED AllocTRES=cpu=61 GresUsed=gpu:0":     3,
		"State=MIXED CPUAlloc=8 GresUsed=gpu:2":           6,
	} {
		c, err := Parse(Options{}, File{Text: []byte("NodeName=n CPUTot=64 Gres=gpu:8 " + fields)})
		require.NoError(t, err)
		s, err := c.Select(Demand{Resources: Resources{GPU: 1}})
		require.NoError(t, err)
		assert.Equal(t, []int{free}, s.Free, fields)
	}
}

func TestKeysThatDifferInCase(t *testing.T) {
	for _, text := range []string{
		`{"items": [], "Items": []}`,
		`[{"metadata": {"name": "a", "Name": "b"}}]`,
		"- topology: a\n  flat: true\n  Topology: b",
		"- topology: a\n  tree: {switches: [{switch: s, nodes: a, Nodes: b}]}",
		`{"version": 1, "nodes": [{"name": "a", "slots": 8, "Slots": 4}]}`,
	} {
		_, err := Parse(Options{}, File{Text: []byte(text)})
		assert.ErrorContains(t, err, "differ only in case", text)
	}
}

func TestStatesInOtherForms(t *testing.T) {
	for text, available := range map[string]bool{
		"NodeName=n\n   CPUTot=4\n   State=DOWN+DRAIN\n   Reason=health check: state=bad": false,
		"NodeName=n\n   CPUTot=4\n   State=IDLE\n   Comment=was State=DOWN last week":     true,
		"NodeName=n\nDownNodes=all":   false,
		"NodeName=n State=DOWN,DRAIN": false,
	} {
		c, err := Parse(Options{}, File{Text: []byte(text)})
		require.NoError(t, err)
		assert.Equal(t, available, c.Nodes[0].Unavailable == "", text)
	}

	c, err := Parse(Options{}, File{Text: []byte("NodeName=n State=DRAINNED")})
	require.NoError(t, err)
	assert.Equal(t, []string{`nodes in an unknown state count as available, such as n in "DRAINNED"`}, c.Warnings)
}
