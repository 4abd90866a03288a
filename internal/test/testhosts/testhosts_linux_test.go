package testhosts_test

import (
	"context"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// launch runs a shell script on h.
func launch(t *testing.T, h *testhosts.Host, script string) *testhosts.Process {
	p, err := h.Launch(h.Name, exec.Command("sh", "-c", script))
	require.NoError(t, err)
	return p
}

func equals(want string) func(string) bool {
	return func(line string) bool { return line == want }
}

// Datagram sizes on either side of the limit of testhosts.LargePackets.
const (
	small = 10
	large = 1450
)

const bufferSize = 2000 // holds any datagram of these tests

// checkReachable asserts that a UDP round trip of size bytes over the LAN with the given index succeeds
// if and only if want is true.
func checkReachable(t *testing.T, want bool, from, to *testhosts.Host, lan, size int) {
	t.Helper()
	var server *net.UDPConn
	err := to.Do(func() (err error) {
		server, err = net.ListenUDP("udp", &net.UDPAddr{IP: net.ParseIP(to.Addresses[lan])})
		return err
	})
	require.NoError(t, err)
	defer server.Close()
	go echo(server)

	var client net.Conn
	err = from.Do(func() (err error) {
		client, err = net.Dial("udp", server.LocalAddr().String())
		return err
	})
	require.NoError(t, err)
	defer client.Close()

	tries := 2
	if want {
		tries = int(testenv.HangTimeout / replyTimeout) // packets may be lost during ARP resolution
	}
	for range tries {
		err = roundTrip(t, client, size)
		if err == nil {
			break
		}
	}
	reachable := err == nil
	assert.Equal(t, want, reachable, "%d bytes from %s to %s: %v", size, from.Name, to.Name, err)
}

// echo returns datagrams to their senders until server is closed.
func echo(server *net.UDPConn) {
	buffer := make([]byte, bufferSize)
	for {
		n, sender, err := server.ReadFrom(buffer)
		if err != nil {
			return
		}
		_, _ = server.WriteTo(buffer[:n], sender) // the client retries
	}
}

const replyTimeout = 50 * time.Millisecond

// roundTrip sends size bytes and waits briefly for a reply.
func roundTrip(t *testing.T, client net.Conn, size int) error {
	require.NoError(t, client.SetDeadline(time.Now().Add(replyTimeout)))
	if _, err := client.Write(make([]byte, size)); err != nil {
		return err
	}
	_, err := client.Read(make([]byte, bufferSize))
	return err
}

// TestHostsAreIsolated creates files of the same names on two hosts. Each must see only its own.
func TestHostsAreIsolated(t *testing.T) {
	n := testhosts.New(t, 2)
	for _, h := range n.Hosts {
		p := launch(t, h, `hostname; touch /dev/shm/mine $TMPDIR/mine; ls /dev/shm | wc -l; ps -e | wc -l`)
		_, err := p.WaitForLine(t.Context(), equals(h.Name))
		require.NoError(t, err)

		status, err := p.Wait(t.Context())
		require.NoError(t, err)
		assert.Zero(t, status)
		lines, _ := p.Lines()
		assert.Equal(t, "1", strings.TrimSpace(lines[1]), "files in shared memory")

		left, err := h.Leftovers()
		require.NoError(t, err)
		assert.Equal(t, []string{"file /dev/shm/mine", "file /mnt/mine"}, left)
	}
}

func TestSwitch(t *testing.T) {
	testenv.Long(t)
	n := testhosts.New(t, 3)
	a := n.Hosts[0]
	b := n.Hosts[1]
	c := n.Hosts[2]
	checkReachable(t, true, a, b, 0, small)

	require.NoError(t, n.Drop([]*testhosts.Host{b}, []*testhosts.Host{a}, "")) // drops b's replies
	checkReachable(t, false, a, b, 0, small)
	checkReachable(t, true, a, c, 0, small)

	require.NoError(t, n.Drop(nil, []*testhosts.Host{c}, testhosts.LargePackets))
	checkReachable(t, true, a, c, 0, small)
	checkReachable(t, false, a, c, 0, large)

	require.NoError(t, n.Heal())
	checkReachable(t, true, a, b, 0, large)

	require.NoError(t, n.Unplug(c))
	checkReachable(t, false, a, c, 0, small)
	require.NoError(t, n.Plug(c))
	checkReachable(t, true, a, c, 0, small)
}

func TestDeadNetwork(t *testing.T) {
	testenv.Long(t)
	dead := testhosts.LAN{Name: "dead0", Subnet: "10.98.0", Disconnected: true}
	n := testhosts.New(t, 2, dead, testhosts.Ethernet)

	checkReachable(t, false, n.Hosts[0], n.Hosts[1], 0, small)
	checkReachable(t, true, n.Hosts[0], n.Hosts[1], 1, small)
}

func TestSignals(t *testing.T) {
	n := testhosts.New(t, 1)
	p := launch(t, n.Hosts[0], `trap 'echo more; exit 3' TERM; echo ready; while :; do sleep 0.01; done`)
	_, err := p.WaitForLine(t.Context(), equals("ready"))
	require.NoError(t, err)

	p.Signal(syscall.SIGSTOP)
	p.Signal(syscall.SIGTERM)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, err = p.Wait(ctx)
	assert.ErrorIs(t, err, context.DeadlineExceeded, "a stopped process must not exit")

	p.Signal(syscall.SIGCONT)
	status, err := p.Wait(t.Context())
	require.NoError(t, err)
	assert.Equal(t, 3, status)

	_, err = p.WaitForLine(t.Context(), equals("never"))
	assert.ErrorContains(t, err, "exit status 3")
}

// TestOwnerKilled checks that a host's processes die when the process that created it is killed. The
// owner passes one end of a socket to a process on the host, so the other end sees when that exits.
func TestOwnerKilled(t *testing.T) {
	if os.Getenv("RINGO_TEST_OWNER") != "" {
		createHostAndDie(t)
	}
	testhosts.New(t, 1) // skips the test if hosts are unsupported

	ends, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	require.NoError(t, err)
	theirs := os.NewFile(uintptr(ends[0]), "theirs")
	ours := os.NewFile(uintptr(ends[1]), "ours")
	defer ours.Close()

	owner := exec.Command(os.Args[0], "-test.run", "^TestOwnerKilled$")
	owner.Env = append(os.Environ(), "RINGO_TEST_OWNER=1")
	owner.ExtraFiles = []*os.File{theirs}
	output, err := owner.CombinedOutput()
	theirs.Close()
	require.ErrorContains(t, err, "killed", "%s", output)

	witness, err := net.FileConn(ours)
	require.NoError(t, err)
	defer witness.Close()
	require.NoError(t, witness.SetReadDeadline(time.Now().Add(testenv.TimeLimit(10*time.Second))))
	_, err = witness.Read(make([]byte, 1))
	assert.ErrorContains(t, err, "EOF", "the process on the host should have exited and closed the socket")
}

// createHostAndDie is the owner process of TestOwnerKilled.
func createHostAndDie(t *testing.T) {
	n, err := testhosts.Open(1)
	require.NoError(t, err)

	const firstExtraFile = 3
	socket := os.NewFile(firstExtraFile, "witness")
	cmd := exec.Command("sleep", "1000")
	cmd.ExtraFiles = []*os.File{socket}
	require.NoError(t, n.Hosts[0].Start(cmd))
	socket.Close()

	require.NoError(t, syscall.Kill(os.Getpid(), syscall.SIGKILL))
}
