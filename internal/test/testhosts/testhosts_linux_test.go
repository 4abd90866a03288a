package testhosts_test

import (
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// launch runs a shell script on h.
func launch(t *testing.T, h *testhosts.Host, script string) *testhosts.Process {
	p, err := h.Launch(h.Name, exec.Command("sh", "-c", script))
	require.NoError(t, err)
	return p
}

func equals(what string) func(string) bool { return func(line string) bool { return line == what } }

// checkReachable asserts that a UDP round trip of size bytes succeeds if and only if want is true.
func checkReachable(t *testing.T, want bool, from, to *testhosts.Host, network, size int) {
	t.Helper()
	var server, client net.Conn
	require.NoError(t, to.Do(func() (err error) {
		server, err = net.ListenUDP("udp", &net.UDPAddr{IP: net.ParseIP(to.Addresses[network])})
		return err
	}))
	defer server.Close()
	require.NoError(t, from.Do(func() (err error) {
		client, err = net.Dial("udp", server.LocalAddr().String())
		return err
	}))
	defer client.Close()
	go func() {
		b := make([]byte, 2000)
		for {
			n, from, err := server.(*net.UDPConn).ReadFrom(b)
			if err != nil {
				return
			}
			_, _ = server.(*net.UDPConn).WriteTo(b[:n], from) // the client retries
		}
	}()
	tries := 2
	if want {
		tries = 300
	}
	err := errors.New("not sent")
	for i := 0; i < tries && err != nil; i++ { // packets may be lost during ARP resolution
		require.NoError(t, client.SetDeadline(time.Now().Add(50*time.Millisecond)))
		if _, err = client.Write(make([]byte, size)); err == nil {
			_, err = client.Read(make([]byte, 2000))
		}
	}
	assert.Equal(t, want, err == nil, "%d bytes from %s to %s: %v", size, from.Name, to.Name, err)
}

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
	n := testhosts.New(t, 3)
	a, b, c := n.Hosts[0], n.Hosts[1], n.Hosts[2]
	checkReachable(t, true, a, b, 0, 10)
	require.NoError(t, n.Drop([]*testhosts.Host{b}, []*testhosts.Host{a}, ""))
	checkReachable(t, false, a, b, 0, 10)
	checkReachable(t, true, a, c, 0, 10)
	require.NoError(t, n.Drop(nil, []*testhosts.Host{c}, testhosts.LargePackets))
	checkReachable(t, true, a, c, 0, 10)
	checkReachable(t, false, a, c, 0, 1450)
	require.NoError(t, n.Heal())
	checkReachable(t, true, a, b, 0, 1450)
	require.NoError(t, n.Unplug(c))
	checkReachable(t, false, a, c, 0, 10)
	require.NoError(t, n.Plug(c))
	checkReachable(t, true, a, c, 0, 10)
}

func TestDeadNetwork(t *testing.T) {
	n := testhosts.New(t, 2, testhosts.LAN{Name: "dead0", Subnet: "10.98.0", Disconnected: true}, testhosts.Ethernet)
	checkReachable(t, false, n.Hosts[0], n.Hosts[1], 0, 10)
	checkReachable(t, true, n.Hosts[0], n.Hosts[1], 1, 10)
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

// TestOwnerKilled checks that a host's processes die when the process that created it is killed.
func TestOwnerKilled(t *testing.T) {
	if os.Getenv("RINGO_TEST_OWNER") != "" {
		n, err := testhosts.Open(1)
		require.NoError(t, err)
		host := n.Hosts[0]
		cmd := exec.Command("sleep", "1000")
		cmd.ExtraFiles = []*os.File{os.NewFile(3, "witness")}
		require.NoError(t, host.Start(cmd))
		os.NewFile(3, "witness").Close()
		require.NoError(t, syscall.Kill(os.Getpid(), syscall.SIGKILL))
	}
	testhosts.New(t, 1) // skips the test if hosts are unsupported
	ends, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	require.NoError(t, err)
	theirs, ours := os.NewFile(uintptr(ends[0]), "theirs"), os.NewFile(uintptr(ends[1]), "ours")
	defer ours.Close()
	cmd := exec.Command(os.Args[0], "-test.run", "^TestOwnerKilled$")
	cmd.Env = append(os.Environ(), "RINGO_TEST_OWNER=1")
	cmd.ExtraFiles = []*os.File{theirs}
	out, err := cmd.CombinedOutput()
	theirs.Close()
	require.ErrorContains(t, err, "killed", "%s", out)
	witness, err := net.FileConn(ours)
	require.NoError(t, err)
	defer witness.Close()
	require.NoError(t, witness.SetReadDeadline(time.Now().Add(10*time.Second)))
	_, err = witness.Read(make([]byte, 1))
	assert.ErrorContains(t, err, "EOF", "the process on the host should have exited and closed the socket")
}
