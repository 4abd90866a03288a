package remote

import (
	"net"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/rendezvous"
)

func TestStoreAdvice(t *testing.T) {
	served := &setup{
		StoreAddrs:  []string{"203.0.113.7:29000", "10.1.0.2:29000"},
		LauncherIPs: []netip.Addr{netip.MustParseAddr("10.1.0.2"), netip.MustParseAddr("10.2.0.2")},
	}
	assert.Contains(t, storeAdvice(served, "198.51.100.1"), "RINGO_ADVERTISE")

	// The launcher has logged in from the store's address, another network, a tunnel, or not with ssh.
	for _, sshClient := range []string{"10.1.0.2", "10.2.0.2", "127.0.0.1", ""} {
		assert.Regexp(t, "open its port.*if a host is behind NAT, set RINGO_ADVERTISE", storeAdvice(served, sshClient), sshClient)
	}
	assert.NotContains(t, storeAdvice(served, "203.0.113.7"), "RINGO_ADVERTISE", "it is already set")

	external := &setup{StoreAddrs: []string{"store:29000"}}
	assert.NotContains(t, storeAdvice(external, "198.51.100.1"), "RINGO_ADVERTISE")
}

// TestStoreBehindOwnRouter has a store on this host, whose public address does not lead to it from the inside.
func TestStoreBehindOwnRouter(t *testing.T) {
	const public = "192.0.2.1"
	token := []byte("a token that is long enough for the store")
	server, err := rendezvous.Serve(t.Context(), "127.0.0.1:0", rendezvous.ServerConfig{Token: token})
	require.NoError(t, err)
	defer server.Close()

	_, port, err := net.SplitHostPort(server.Addr())
	require.NoError(t, err)
	addr := net.JoinHostPort(public, port)

	own, err := tryStoreBehindNAT(t.Context(), addr, public, rdzv.ClientConfig{Token: token}, minConnectTimeout)
	require.NoError(t, err)
	assert.Equal(t, public, own)
}
