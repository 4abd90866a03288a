package tcp

import (
	"context"
	"net"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// blackholeAddr returns a local address that ignores connection attempts, as if behind a firewall.
// It does so by filling the listen backlog.
func blackholeAddr(t *testing.T, ip string) string {
	addr, _ := fullListener(t, ip)
	return addr
}

// fullListener returns the address and the socket of a listener whose backlog is full.
func fullListener(t *testing.T, ip string) (addr string, fd int) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	require.NoError(t, err)
	t.Cleanup(func() { unix.Close(fd) })
	require.NoError(t, unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte(net.ParseIP(ip).To4())}))
	require.NoError(t, unix.Listen(fd, 0))

	bound, err := unix.Getsockname(fd)
	require.NoError(t, err)
	port := bound.(*unix.SockaddrInet4).Port
	addr = net.JoinHostPort(ip, strconv.Itoa(port))

	// A backlog of 0 holds one connection. Nothing accepts it, so the kernel drops further attempts.
	nc, err := net.Dial("tcp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { nc.Close() })
	require.Eventually(t, func() bool { return canAccept(fd) }, testenv.HangTimeout, time.Millisecond)
	return addr, fd
}

// canAccept reports whether a connection waits in the backlog of the listening socket fd.
func canAccept(fd int) bool {
	ready, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
	return ready > 0
}

// TestUnresponsiveNetworkIsDemoted checks that Dial falls back from an unresponsive address and
// tries its network last after two failures.
func TestUnresponsiveNetworkIsDemoted(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	trs := config(Config{Listen: "127.0.0.1"}).Open(t, 2)
	defer trs[0].Close()
	defer trs[1].Close()

	l, err := trs[1].Listen(t.Context())
	require.NoError(t, err)
	ep, err := parseEndpoint(l.Addr())
	require.NoError(t, err)
	good := ep.addrs()[0]
	dead := blackholeAddr(t, "127.7.7.7") // in another /24 network
	ep.networks = [][]string{{dead, good}}
	t.Cleanup(func() { recordDialOutcome(dead, nil) }) // the demotion applies to the whole process

	for index := range 2 {
		assert.Equal(t, ep.addrs(), preferResponsive(ep.addrs()), "after %d failures", index)
		go func() { _, _ = l.Accept(t.Context()) }()
		start := time.Now()
		_, err = trs[0].Dial(t.Context(), ep.String(), transport.Peer{Rank: 1, Index: index})
		require.NoError(t, err)
		assert.Greater(t, time.Since(start), time.Second, "the fallback must wait for the retransmission of a SYN")
	}

	assert.Equal(t, []string{good, dead}, preferResponsive(ep.addrs()))
	assert.Contains(t, trs[0].(*tcpTransport).Network(), "127.0.0.1")
}

// TestLostSYNKeepsPreferredNetwork drops the first SYN to the preferred address, which must still get
// the connection although another address would answer at once.
func TestLostSYNKeepsPreferredNetwork(t *testing.T) {
	testenv.NeedTimed(t) // the outage must end before the retransmission
	leak.Check(t)
	_, other, _ := startListener(t)
	preferred, fd := fullListener(t, "127.7.8.7")
	tr := newTransport(Config{}, transport.Identity{Token: []byte("token")})
	defer tr.Close()

	ctx, cancel := context.WithCancel(t.Context())
	dialed := make(chan error, 1)
	go func() {
		winner, err := tr.dialPreferred(ctx, target{addrs: []string{preferred, other}})
		if err == nil {
			winner.nc.Close()
		}
		dialed <- err
	}()

	// Make room in the backlog once the SYN has been dropped, and wait for its retransmission.
	time.Sleep(4 * fallbackDelay) //nolint:forbidigo // the outage is part of the scenario
	queued, _, err := unix.Accept(fd)
	require.NoError(t, err)
	unix.Close(queued)
	assert.Eventually(t, func() bool { return canAccept(fd) }, 10*time.Second, time.Millisecond,
		"the dial has abandoned the preferred address")

	cancel() // nothing authenticates at that address
	<-dialed
}

// TestOutageKeepsPreferredNetwork ends an outage of both networks so that the second one answers first.
func TestOutageKeepsPreferredNetwork(t *testing.T) {
	testenv.Long(t)
	if ranInPrivateNetwork(t) {
		return
	}
	leak.Check(t)
	testenv.Need(t, "netns", func() error {
		return shell(`nft -f - <<END
			table ip outage {
				set over { type inet_service; flags dynamic; }
				chain input {
					type filter hook input priority 0
					ip daddr 127.0.1.1 tcp flags == syn tcp dport != @over drop
					ip daddr 127.0.2.1 tcp flags == syn numgen inc mod 1000 == 0 drop
					ip daddr 127.0.2.1 tcp flags & psh == psh add @over { tcp dport }
				}
			}
END`)
	})

	tr := newTransport(Config{Listen: "0.0.0.0", Advertise: "127.0.1.1"}, transport.Identity{})
	defer tr.Close()
	l, err := tr.Listen(t.Context())
	require.NoError(t, err)
	e, err := parseEndpoint(l.Addr())
	require.NoError(t, err)
	_, port, _ := net.SplitHostPort(e.addrs()[0])

	preferred := "127.0.1.1:" + port
	winner, err := tr.dialPreferred(t.Context(), target{addrs: []string{preferred, "127.0.2.1:" + port}})
	require.NoError(t, err)
	defer winner.nc.Close()
	assert.Equal(t, preferred, winner.nc.RemoteAddr().String())
}

// TestDialNoResponse checks that the error includes the address and wraps DeadlineExceeded only if
// the caller's context expired.
func TestDialNoResponse(t *testing.T) {
	leak.Check(t)
	dead := blackholeAddr(t, "127.7.7.8")
	for _, c := range []struct{ peerTimeout, callerTimeout time.Duration }{
		{peerTimeout: 100 * time.Millisecond, callerTimeout: time.Hour},
		{peerTimeout: time.Hour, callerTimeout: 100 * time.Millisecond},
		{peerTimeout: time.Hour, callerTimeout: 0},
	} {
		tr, err := New(Config{}).Open(t.Context(), transport.Identity{WorldSize: 2, PeerTimeout: c.peerTimeout})
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), c.callerTimeout)
		_, err = tr.(*tcpTransport).dialPreferred(ctx, target{addrs: []string{dead}})
		cancel()

		assert.ErrorContains(t, err, dead+": no response")
		assert.ErrorContains(t, err, "firewall")
		assert.ErrorContains(t, err, "RINGO_CONNS")
		if c.callerTimeout < c.peerTimeout {
			assert.ErrorIs(t, err, context.DeadlineExceeded)
		} else {
			assert.NotErrorIs(t, err, context.DeadlineExceeded)
		}
		tr.Close()
	}
}

// TestMissingSourceAddress checks that a vanished local address counts as an outage. The kernel reports it with the
// same errno as a lack of ports, for which a rank blames itself.
func TestMissingSourceAddress(t *testing.T) {
	vanished := &net.TCPAddr{IP: net.ParseIP("192.0.2.77")}
	_, err := connectSocket(t.Context(), vanished, "127.0.0.1:1", func() bool { return false })

	assert.ErrorIs(t, err, unix.ENETUNREACH)
	assert.NotErrorIs(t, err, unix.EADDRNOTAVAIL)
}
