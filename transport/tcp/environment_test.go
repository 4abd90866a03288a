//go:build unix

package tcp

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/netif"
	"github.com/ringo-ccl/ringo/transport"
)

// TestEnvDefaults checks that environment variables apply only to unset fields and are validated.
func TestEnvDefaults(t *testing.T) {
	t.Setenv("RINGO_NETWORK", "127.0.0.0/8")
	t.Setenv("RINGO_PORTS", "7-9")
	t.Setenv("RINGO_ADVERTISE", "gate.example")

	c, err := Config{}.withEnvDefaults()
	require.NoError(t, err)
	assert.Equal(t, Config{Network: "127.0.0.0/8", Ports: PortRange{7, 9}, Advertise: "gate.example"}, c)

	own := Config{Listen: "127.0.0.1", Ports: PortRange{1, 1}, Advertise: "x"}
	c, err = own.withEnvDefaults()
	require.NoError(t, err)
	assert.Equal(t, own, c)

	invalid := map[string]string{"RINGO_NETWORK": "nonesuch0", "RINGO_PORTS": "9-7"}
	for name, value := range invalid {
		t.Run(name, func(t *testing.T) {
			t.Setenv(name, value)
			_, err := New(Config{}).Open(t.Context(), transport.Identity{WorldSize: 1})
			assert.ErrorIs(t, err, transport.ErrInvalid)
			assert.ErrorContains(t, err, name)
			assert.ErrorContains(t, err, value)
		})
	}
}

// TestNetworkByName checks that a network can be selected by interface, subnet or address.
func TestNetworkByName(t *testing.T) {
	all, err := netif.All()
	require.NoError(t, err)
	for _, a := range all {
		subnet := a.Masked()
		for _, name := range []string{a.Device, subnet.String(), subnet.Addr().String()} {
			addrs, err := localAddrsOn(name)
			require.NoError(t, err, name)
			assert.Contains(t, addrs, a.Addr(), name)
		}
	}
}

func TestListExcludesSingleAddress(t *testing.T) {
	t.Setenv("RINGO_NETWORK", "127.0.0.0/8,127.0.0.0/24")
	_, err := Config{}.withEnvDefaults()
	require.NoError(t, err)

	t.Setenv("RINGO_ADVERTISE", "gate.example")
	_, err = New(Config{}).Open(t.Context(), transport.Identity{WorldSize: 1})
	assert.ErrorIs(t, err, transport.ErrInvalid)
	assert.ErrorContains(t, err, "RINGO_ADVERTISE")
}
