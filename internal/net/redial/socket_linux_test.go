package redial

import (
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/leak"
)

// Package net dials the addresses of a name concurrently, and the slower dial may begin after the faster has
// returned. Neither may leave a descriptor behind.
func TestConcurrentDialsLeakNoCopy(t *testing.T) {
	leak.Check(t)
	socket, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	defer socket.Close()
	raw, err := socket.SyscallConn()
	require.NoError(t, err)

	const ipv4, ipv6 = "192.0.2.1:1", "[2001:db8::1]:1"
	var sockets socketCopies
	var dials sync.WaitGroup
	for _, address := range []string{ipv4, ipv6, ipv4} {
		dials.Go(func() { assert.NoError(t, sockets.add(address, raw)) })
	}
	dials.Wait()
	assert.Len(t, sockets.fds, 2)

	sockets.close()
	assert.NoError(t, sockets.add(ipv6, raw))
}
