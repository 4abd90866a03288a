package main

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/topo"
)

func TestPortsFit80Columns(t *testing.T) {
	topology := &topo.Topology{Ports: []topo.Port{
		{Device: "mlx5_10", Number: 1, Rate: 400, State: "ACTIVE", GID: netip.MustParseAddr("fe80::a288:c203:104c:1234")},
		{Device: "mlx5_11", Number: 1, Rate: 100, Ethernet: true, NetDevice: "enp220s0f0np0", Unusable: "port state is DOWN"},
	}}
	var table strings.Builder
	require.NoError(t, printPorts(&table, topology))

	assert.Equal(t, `port       link  Gbit/s  interface      address                    NUMA  use
mlx5_10:1  IB    400                    fe80::a288:c203:104c:1234  0     rail 0
mlx5_11:1  RoCE  100     enp220s0f0np0                             0
    unusable: port state is DOWN
`, wrapRows(table.String(), 80))
}
