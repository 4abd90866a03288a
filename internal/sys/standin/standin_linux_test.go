package standin_test

import (
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/sys/standin"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

const patience = 100 * time.Millisecond

// dial returns a listener, and a connection to it that has not been accepted.
func dial(t *testing.T) (net.Listener, net.Conn) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })

	conn, err := net.Dial("tcp", listener.Addr().String())
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	return listener, conn
}

// connect returns both ends of a connection.
func connect(t *testing.T) (own, peer net.Conn) {
	listener, peer := dial(t)
	own, err := listener.Accept()
	require.NoError(t, err)
	t.Cleanup(func() { own.Close() })
	return own, peer
}

// holdUntilSign keeps all goroutines from running until peer has received something, which must be a sign.
func holdUntilSign(t *testing.T, peer net.Conn) {
	raw, err := peer.(syscall.Conn).SyscallConn()
	require.NoError(t, err)
	arrived := false
	require.NoError(t, raw.Control(func(fd uintptr) { arrived = testenv.HoldCollector(30*time.Second, int(fd)) }))
	require.True(t, arrived)

	var received [1]byte
	_, err = io.ReadFull(peer, received[:])
	require.NoError(t, err)
	require.EqualValues(t, standin.Sign, received[0])
}

func TestSignsOnConnection(t *testing.T) {
	for _, name := range []string{"all Ps", "one P"} {
		t.Run(name, func(t *testing.T) {
			if name == "one P" {
				testenv.OneP(t)
			}
			own, peer := connect(t)
			cover := standin.New(own, time.Hour)
			defer cover.Release()

			cover.Shorten(patience)
			holdUntilSign(t, peer)
		})
	}
}

func TestListenerSignsAndCloses(t *testing.T) {
	listener, peer := dial(t)
	cover := standin.New(listener, patience)
	defer cover.Release()

	holdUntilSign(t, peer)
	rest, err := io.ReadAll(peer)
	require.NoError(t, err)
	assert.Empty(t, rest)
}

func TestReleasedSocketGetsNoSign(t *testing.T) {
	released, releasedPeer := connect(t)
	covered, coveredPeer := connect(t)

	// With this patience, no sign can precede the release.
	first := standin.New(released, time.Hour)
	second := standin.New(covered, time.Hour)
	defer second.Release()
	first.Release()
	second.Shorten(patience)

	holdUntilSign(t, coveredPeer)
	require.NoError(t, released.Close())
	received, err := io.ReadAll(releasedPeer)
	require.NoError(t, err)
	assert.Empty(t, received)
}

func TestLastReleaseFreesDescriptors(t *testing.T) {
	countDescriptors := func() int {
		entries, err := os.ReadDir("/proc/self/fd")
		require.NoError(t, err)
		return len(entries)
	}
	own, _ := connect(t)
	before := countDescriptors()

	cover := standin.New(own, patience)
	assert.Equal(t, before+2, countDescriptors())
	cover.Release()
	cover.Release()
	assert.Equal(t, before, countDescriptors())
}
