package verbs

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/transport"
)

func TestSettings(t *testing.T) {
	policies := map[CrossNIC]topo.CrossNIC{
		CrossNICSubnet: topo.CrossNICSubnet,
		CrossNICNever:  topo.CrossNICNever,
		CrossNICAlways: topo.CrossNICAlways,
	}
	for policy, wantPolicy := range policies {
		config := Config{
			Devices: []string{"mlx5_0"}, GIDIndex: new(1), TrafficClass: 2, ServiceLevel: 3, PKeyIndex: 4,
			StrictOrdering: true, CrossNIC: policy, GPUDirectLevel: "PHB", TopologyFile: "host.xml",
		}
		want := topo.Settings{
			Devices: []string{"mlx5_0"}, GIDIndex: new(1), TrafficClass: 2, ServiceLevel: 3, PKeyIndex: new(uint16(4)),
			StrictOrdering: true, CrossNIC: wantPolicy, GPUDirectLevel: topo.DistancePHB, TopologyFile: "host.xml",
		}

		got, err := config.settings()
		require.NoError(t, err)
		assert.Equal(t, want, got)
	}
}

func TestInvalidGPUDirectLevel(t *testing.T) {
	err := New(Config{GPUDirectLevel: "near"}).Check()
	assert.ErrorIs(t, err, transport.ErrInvalid)
	assert.ErrorContains(t, err, `Config.GPUDirectLevel: unknown PCI distance "near"`)
}

func TestInvalidVariables(t *testing.T) {
	invalid := map[string]string{
		"RINGO_IB_GID_INDEX":            "256",
		"RINGO_IB_TC":                   "-1",
		"RINGO_IB_SL":                   "16",
		"RINGO_IB_PKEY":                 "default",
		"RINGO_IB_PCI_RELAXED_ORDERING": "off",
		"RINGO_CROSS_NIC":               "3",
		"RINGO_NET_GDR_LEVEL":           "5",
	}
	for name, value := range invalid {
		t.Run(name, func(t *testing.T) {
			t.Setenv(name, value)
			err := New(Config{}).Check()
			assert.ErrorIs(t, err, transport.ErrInvalid)
			assert.ErrorContains(t, err, name+"="+strconv.Quote(value))
		})
	}
}
