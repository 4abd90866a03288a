package tcp

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// exceedsSocketBuffers is the size of a message that cannot be sent unless the peer reads it.
const exceedsSocketBuffers = 64 << 20

// shortPeerTimeout returns a peer timeout that a test can wait for. Since it also limits the time to
// connect, a busy machine needs more than whenIdle.
func shortPeerTimeout(whenIdle time.Duration) time.Duration {
	if testenv.Timed() {
		return whenIdle
	}
	return 3 * time.Second
}

// TestUnreachableHost checks that a partition causes ErrPeerLost while sending, while waiting for a
// reply, and while blocked on the peer's receive window.
func TestUnreachableHost(t *testing.T) {
	testenv.Long(t)
	if ranInPrivateNetwork(t) {
		return
	}

	// Each function partitions the peer and leaves one request outstanding.
	for name, setup := range map[string]func(*testing.T, *remotePeer){
		"sending": func(t *testing.T, p *remotePeer) {
			p.partition(t)
			send(t, p.tr, p.conns[0], exceedsSocketBuffers)
		},
		"awaiting a reply": func(t *testing.T, p *remotePeer) {
			sendIntoPartition(t, p)
			require.NoError(t, p.conns[0].PostRecv(transport.Request{}))
		},
		"awaiting a reply on another connection": func(t *testing.T, p *remotePeer) {
			sendIntoPartition(t, p)
			require.NoError(t, p.conns[1].PostRecv(transport.Request{}))
		},
		"zero window": func(t *testing.T, p *remotePeer) {
			// Send for a second first, which fills the peer's receive buffer.
			send(t, p.tr, p.conns[0], exceedsSocketBuffers)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			for ctx.Err() == nil {
				p.tr.Wait(ctx)
			}
			p.partition(t)
		},
	} {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			p := connectAcrossNetns(t, shortPeerTimeout(time.Second))
			setup(t, p)

			watchdog := time.AfterFunc(testenv.TimeLimit(30*time.Second), func() { p.tr.Close() })
			defer watchdog.Stop()
			require.ErrorIs(t, nextCompletion(t, p.tr).Err, transport.ErrPeerLost)
		})
	}
}

// sendIntoPartition partitions p and sends an empty message on its first connection. The send
// completes because the kernel takes it, but is never acknowledged.
func sendIntoPartition(t *testing.T, p *remotePeer) {
	p.partition(t)
	send(t, p.tr, p.conns[0], 0)
	require.NoError(t, nextCompletion(t, p.tr).Err)
}

// TestStuckSendIsReported checks that a sender learns of a dead connection while it waits for something else, as it does
// in a ring.
func TestStuckSendIsReported(t *testing.T) {
	testenv.Long(t)
	if ranInPrivateNetwork(t) {
		return
	}
	leak.Check(t)
	p := connectAcrossNetns(t, shortPeerTimeout(time.Second))
	sendIntoPartition(t, p)

	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	defer cancel()
	var err error
	for err == nil {
		require.NoError(t, p.tr.Wait(ctx))
		_, err = p.tr.Poll(nil)
	}

	require.ErrorIs(t, err, transport.ErrPeerLost)
	opErr, ok := errors.AsType[*transport.OpError](err)
	require.True(t, ok)
	require.Equal(t, 1, opErr.Peer)
}

// TestRestartKeepsCongestionControl checks that the restart at a stall leaves each socket its algorithm.
func TestRestartKeepsCongestionControl(t *testing.T) {
	for _, name := range []string{"bbr", "cubic", "reno"} {
		t.Run(name, func(t *testing.T) {
			a, b := openPair(t, transport.DefaultPeerTimeout)
			connect(t, a, b)

			a.(*tcpTransport).VisitSockets(func(_, fd int) {
				if err := unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, name); err != nil {
					t.Skipf("%s is not available: %v", name, err)
				}
				require.NoError(t, restartBBR(fd))

				got, err := unix.GetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION)
				require.NoError(t, err)
				require.Equal(t, name, got)
			})
		})
	}
}

// TestStuckSendIsReset checks that a receiver learns of a dead connection, although the send has completed and
// the sender no longer polls.
func TestStuckSendIsReset(t *testing.T) {
	testenv.Long(t)
	if ranInPrivateNetwork(t) {
		return
	}
	leak.Check(t)
	sender, receiver := openPair(t, shortPeerTimeout(time.Second))
	out, in := connect(t, sender, receiver)
	testenv.Need(t, "netns", func() error {
		return shell("nft 'table ip mtu { chain input { type filter hook input priority 0; ip length > 1400 drop; }; }'")
	})

	const size = 4096
	send(t, sender, out, size)
	require.NoError(t, nextCompletion(t, sender).Err)

	region, err := receiver.Register(mem.Bytes(make([]byte, size)))
	require.NoError(t, err)
	require.NoError(t, in.PostRecv(transport.Request{Region: region, Len: size}))
	watchdog := time.AfterFunc(testenv.TimeLimit(30*time.Second), func() { receiver.Close() })
	defer watchdog.Stop()
	require.ErrorIs(t, nextCompletion(t, receiver).Err, transport.ErrPeerLost)
}

// TestKernelEndsNoConnection lowers the kernel's limits to fractions of a second, and then partitions a peer for
// longer. That must end neither a connection with unacknowledged data nor an idle one.
func TestKernelEndsNoConnection(t *testing.T) {
	testenv.Long(t)
	if ranInPrivateNetwork(t) {
		return
	}
	leak.Check(t)
	require.NoError(t, shell("echo 1 >/proc/sys/net/ipv4/tcp_retries2"))

	p := connectAcrossNetns(t, time.Hour) // for no stall check
	p.tr.(*tcpTransport).VisitSockets(func(_, fd int) {
		require.NoError(t, unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPCNT, 1))
		require.NoError(t, unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, 1))
		require.NoError(t, unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, 1))
	})
	sendIntoPartition(t, p)

	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	defer cancel()
	for fewest := 0; fewest < 3; {
		require.True(t, sleep.For(ctx, 10*time.Millisecond), "a connection has made only %d retries", fewest)

		fewest = math.MaxInt
		p.tr.(*tcpTransport).VisitSockets(func(_, fd int) {
			state, err := socketState(fd)
			require.NoError(t, err)
			require.EqualValues(t, unix.BPF_TCP_ESTABLISHED, state)
			fewest = min(fewest, ackState(fd).Retries)
		})
	}
}

// TestDialOutlastsMissingRoute checks that "no route to host" counts as silence, and not as a failure of the peer.
func TestDialOutlastsMissingRoute(t *testing.T) {
	if ranInPrivateNetwork(t) {
		return
	}
	leak.Check(t)

	l, err := net.Listen("tcp", ":0")
	require.NoError(t, err)
	defer l.Close()
	addr := fmt.Sprintf("%s:%d", localIP, l.Addr().(*net.TCPAddr).Port)

	// A refusal at the preferred address does not wait for the route.
	tr := newTransport(Config{}, transport.Identity{PeerTimeout: 1000 * time.Hour})
	defer tr.Close()
	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	defer cancel()
	_, err = tr.dialPreferred(ctx, target{addrs: []string{"127.0.0.1:1", addr}})
	require.ErrorIs(t, err, transport.ErrPeerLost)

	addRoute := sync.OnceValue(func() bool { return shell("ip address add "+localIP+"/32 dev lo") == nil })
	nc, err := connectSocket(ctx, nil, addr, addRoute)
	require.NoError(t, err)
	nc.Close()
}

// TestRejectionIsNoRefusal checks that only the peer's host can say that nothing listens.
func TestRejectionIsNoRefusal(t *testing.T) {
	if ranInPrivateNetwork(t) {
		return
	}
	netns := newNetns(t)
	testenv.Need(t, "netns", func() error {
		return shell("ip route add blackhole 10.1.0.1; ip route add prohibit 10.1.0.2; ip netns exec " + netns +
			" nft 'table ip firewall { chain input { type filter hook input priority 0; tcp dport 2 reject; }; }'")
	})

	for addr, want := range map[string]error{
		remoteIP + ":1": unix.ECONNREFUSED,
		"127.0.0.1:1":   unix.ECONNREFUSED,
		remoteIP + ":2": unix.EHOSTUNREACH,
		"10.1.0.1:1":    unix.EHOSTUNREACH,
		"10.1.0.2:1":    unix.EHOSTUNREACH,
	} {
		_, err := connectSocket(t.Context(), nil, addr, func() bool { return false })
		require.ErrorIs(t, err, want, addr)
	}
}

// TestFirewallSeesIdleConnection checks the interval of keepalive probes, whatever the peer timeout.
func TestFirewallSeesIdleConnection(t *testing.T) {
	for _, peerTimeout := range []time.Duration{time.Second, transport.DefaultPeerTimeout, 24 * time.Hour} {
		a, b := openPair(t, peerTimeout)
		connect(t, a, b)

		for _, tr := range []transport.Transport{a, b} {
			tr.(*tcpTransport).VisitSockets(func(_, fd int) {
				if !reportsAcks(fd) {
					t.Skip("the kernel's keepalive has to last for the timeout")
				}
				for _, option := range []int{unix.TCP_KEEPIDLE, unix.TCP_KEEPINTVL} {
					seconds, err := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, option)
					require.NoError(t, err)
					require.LessOrEqual(t, seconds, 5)
				}
			})
		}
	}
}

// openPair returns two transports on loopback.
func openPair(t *testing.T, peerTimeout time.Duration) (a, b transport.Transport) {
	open := func(rank int) transport.Transport {
		id := transport.Identity{Rank: rank, WorldSize: 2, PeerTimeout: peerTimeout}
		tr, err := New(Config{Listen: "127.0.0.1"}).Open(t.Context(), id)
		require.NoError(t, err)
		t.Cleanup(func() { tr.Close() })
		return tr
	}
	return open(0), open(1)
}

// TestBusyPeer checks that a healthy peer that stops reading is not declared lost.
func TestBusyPeer(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	peerTimeout := shortPeerTimeout(time.Second / 4)
	sender, receiver := openPair(t, peerTimeout)
	a, _ := connect(t, sender, receiver)
	send(t, sender, a, exceedsSocketBuffers)

	// The send must stay outstanding for more than a peer timeout beyond probeGracePeriod.
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second+peerTimeout)
	defer cancel()
	for ctx.Err() == nil {
		sender.Wait(ctx)
		var done [1]transport.Completion
		n, err := sender.Poll(done[:])
		require.NoError(t, err)
		require.Zero(t, n, "the send completed with error %v", done[0].Err)
	}
}
