package connlimit

import (
	"fmt"
	"net"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Linux routes all of 127.0.0.0/8 to the loopback interface.
func TestListenOnSeveralHosts(t *testing.T) {
	const unassigned = "2001:db8::1"
	hosts := []string{"127.0.0.2", "127.0.0.3", "127.0.0.2"}
	if l, err := net.Listen("tcp", "[::1]:0"); err == nil {
		l.Close()
		hosts = append(hosts, unassigned)
	}
	l, err := ListenAll(t.Context(), hosts, 0)
	require.NoError(t, err)
	port := l.Addr().(*net.TCPAddr).Port

	for _, host := range hosts[:2] {
		client, err := net.Dial("tcp", fmt.Sprint(host, ":", port))
		require.NoError(t, err)
		server, err := l.Accept()
		require.NoError(t, err)
		assert.Equal(t, client.LocalAddr(), server.RemoteAddr())
		client.Close()
		server.Close()
	}
	_, err = net.Dial("tcp", fmt.Sprint("127.0.0.4:", port))
	assert.ErrorIs(t, err, ErrRefused)

	// A port that is taken on one host is released on the others.
	_, err = ListenAll(t.Context(), []string{"127.0.0.4", "127.0.0.3"}, port)
	assert.ErrorIs(t, err, ErrAddrInUse)
	_, err = net.Dial("tcp", fmt.Sprint("127.0.0.4:", port))
	assert.ErrorIs(t, err, ErrRefused)

	require.NoError(t, l.Close())
	_, err = l.Accept()
	assert.ErrorIs(t, err, net.ErrClosed)
}
