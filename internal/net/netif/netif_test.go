package netif_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/netif"
)

func TestListOfNetworks(t *testing.T) {
	hosts, err := netif.HostsOn("127.0.0.1/32, 127.0.0.1/32")
	require.NoError(t, err)
	assert.Equal(t, []string{netif.Loopback}, hosts, "an address is listed once")

	for list, missing := range map[string]string{"127.0.0.1,nosuch0": "nosuch0", "nosuch0,127.0.0.1": "nosuch0", "127.0.0.1,": ""} {
		_, err := netif.On(list)
		var noMatch *netif.NoMatchError
		require.ErrorAs(t, err, &noMatch, list)
		assert.Equal(t, missing, noMatch.Network, list)
	}
}
