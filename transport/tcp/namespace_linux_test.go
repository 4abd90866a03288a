package tcp

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// shell runs a shell script and includes its output in any error.
func shell(script string) error {
	out, err := exec.Command("sh", "-ec", script).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// ranInPrivateNetwork runs the top-level test t in a child process with its own network namespace, and
// returns true. In that child, it returns false. Tests that add interfaces need this, because the ranks
// of other packages' tests would otherwise use addresses that are about to disappear.
func ranInPrivateNetwork(t *testing.T) bool {
	const childEnv = "TCP_TEST_PRIVATE_NETWORK"
	if os.Getenv(childEnv) != "" {
		testenv.Need(t, "netns", func() error { return shell("ip link set lo up") })
		return false
	}

	t.Parallel()
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), childEnv+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	out, err := cmd.CombinedOutput()
	if cmd.Process == nil {
		testenv.Missing(t, "netns", err)
	}
	require.NoError(t, err, "%s", out)
	if bytes.Contains(out, []byte("--- SKIP")) {
		testenv.Missing(t, "netns", string(out))
	}
	return true
}

// Addresses of the veth pair created by newNetns.
const (
	localIP  = "10.128.0.1"
	remoteIP = "10.128.0.2"
)

// netnsCount gives each interface a new name, because package net caches the index of a name for a minute.
var netnsCount atomic.Int32

// newNetns creates a network namespace and connects it to the current one with a veth pair. The
// local end is called name+"a", and the remote end name+"b".
func newNetns(t *testing.T) (name string) {
	name = fmt.Sprintf("ringo%d-%d", unix.Getpid(), netnsCount.Add(1))
	// The commands fail harmlessly if the setup did not run.
	t.Cleanup(func() { _ = shell("ip link del " + name + "a; ip netns del " + name) })

	testenv.Need(t, "netns", func() error {
		return shell(fmt.Sprintf(`ip netns add %[1]s; ip link add %[1]sa type veth peer name %[1]sb netns %[1]s
			ip addr add %[2]s/24 dev %[1]sa; ip link set %[1]sa up
			ip -n %[1]s addr add %[3]s/24 dev %[1]sb; ip -n %[1]s link set %[1]sb up; ip -n %[1]s link set lo up
			# The link drops packets until both ends are up.
			until ip link show %[1]sa | grep -q "state UP" && ip -n %[1]s link show %[1]sb | grep -q "state UP"
			do sleep 0.01; done`,
			name, localIP, remoteIP))
	})
	return name
}

// enterNetns moves the calling goroutine to the named network namespace for the rest of its life.
func enterNetns(name string) error {
	runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
	fd, err := unix.Open("/run/netns/"+name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return unix.Setns(fd, unix.CLONE_NEWNET)
}

// listenIn calls tr.Listen in the named network namespace.
func listenIn(t *testing.T, name string, tr transport.Transport) transport.Listener {
	var l transport.Listener
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		err = enterNetns(name)
		if err == nil {
			l, err = tr.Listen(t.Context())
		}
	}()

	<-done
	require.NoError(t, err)
	return l
}

// A remotePeer is rank 0's view of a rank in another network namespace. That rank never polls.
type remotePeer struct {
	netns string
	tr    transport.Transport // rank 0's
	conns [2]transport.Conn
}

// connectAcrossNetns opens two connections to a rank in a new network namespace.
func connectAcrossNetns(t *testing.T, peerTimeout time.Duration) *remotePeer {
	openRank := func(rank int, cfg Config) transport.Transport {
		id := transport.Identity{Rank: rank, WorldSize: 2, PeerTimeout: peerTimeout}
		tr, err := New(cfg).Open(t.Context(), id)
		require.NoError(t, err)
		t.Cleanup(func() { tr.Close() })
		return tr
	}
	p := &remotePeer{netns: newNetns(t)}
	p.tr = openRank(0, Config{})
	remote := openRank(1, Config{Listen: remoteIP})
	l := listenIn(t, p.netns, remote)

	accepted := make(chan struct{})
	go func() {
		defer close(accepted)
		for range len(p.conns) {
			_, err := l.Accept(t.Context())
			assert.NoError(t, err)
		}
	}()
	for index := range p.conns {
		c, err := p.tr.Dial(t.Context(), l.Addr(), transport.Peer{Rank: 1, Index: index})
		require.NoError(t, err)
		p.conns[index] = c
	}
	<-accepted
	return p
}

// partition drops all packets from the peer.
func (p *remotePeer) partition(t *testing.T) {
	require.NoError(t, shell("ip -n "+p.netns+" route add blackhole "+localIP+"/32"))
}

// TestManyAddresses checks that a host with hundreds of addresses, such as a Kubernetes node,
// advertises a valid endpoint.
func TestManyAddresses(t *testing.T) {
	testenv.Long(t)
	if ranInPrivateNetwork(t) {
		return
	}

	leak.Check(t)
	name := newNetns(t)
	require.NoError(t, shell(`for i in $(seq 250); do echo addr add 10.96.77.$i/32 dev lo; done | ip -n `+name+` -batch -`))

	tr, err := New(Config{}).Open(t.Context(), transport.Identity{WorldSize: 1})
	require.NoError(t, err)
	defer tr.Close()

	l := listenIn(t, name, tr)
	_, err = parseEndpoint(l.Addr())
	assert.NoError(t, err)
}

// TestLinkLocal connects to a host that has only a link-local address.
func TestLinkLocal(t *testing.T) {
	testenv.Long(t)
	if ranInPrivateNetwork(t) {
		return
	}

	// In each format, %d is 1 for the local end and 2 for the remote end.
	for family, format := range map[string]string{
		"IPv4": "169.254.7.%d/24",
		"IPv6": "fe80::7:%d/64 nodad",
	} {
		t.Run(family, func(t *testing.T) {
			leak.Check(t)
			name := newNetns(t)
			local, remote := fmt.Sprintf(format, 1), fmt.Sprintf(format, 2)
			require.NoError(t, shell(fmt.Sprintf(`
				ip -n %[1]s addr flush dev %[1]sb
				ip addr add %[2]s dev %[1]sa
				ip -n %[1]s addr add %[3]s dev %[1]sb`,
				name, local, remote)))

			trs := config(Config{}).Open(t, 2)
			defer trs[0].Close()
			defer trs[1].Close()
			l := listenIn(t, name, trs[1])

			go func() { _, _ = l.Accept(t.Context()) }() // Dial fails if this does
			_, err := trs[0].Dial(t.Context(), l.Addr(), transport.Peer{Rank: 1})
			require.NoError(t, err)
			assert.Contains(t, trs[0].(*tcpTransport).Network(), name+"a")
		})
	}
}

// TestSourceSelectsInterface checks two interfaces in one subnet, between which the destination cannot choose.
func TestSourceSelectsInterface(t *testing.T) {
	if ranInPrivateNetwork(t) {
		return
	}
	testenv.Need(t, "netns", func() error {
		return shell(`ip link add left type veth peer name right; ip link set left up; ip link set right up
			ip addr add 10.1.0.1/24 dev left; ip addr add 10.1.0.2/24 dev right
			until ip link show left | grep -q "state UP" && ip link show right | grep -q "state UP"; do sleep 0.01; done`)
	})

	assert.Equal(t, "10.1.0.1:0", fmt.Sprint(sourceFor("10.1.0.9:7", "left")))
	assert.Equal(t, "10.1.0.2:0", fmt.Sprint(sourceFor("10.1.0.9:7", "right")))
	assert.Nil(t, sourceFor("10.2.0.9:7", "right"), "a routed peer")
}

// TestUnequalListsOfNetworks checks that a rank warns once if its peer lists fewer networks, and still connects.
func TestUnequalListsOfNetworks(t *testing.T) {
	if ranInPrivateNetwork(t) {
		return
	}
	netns := newNetns(t)
	require.NoError(t, shell("ip addr add 10.129.0.1/24 dev "+netns+"a"))

	var log bytes.Buffer
	id := transport.Identity{WorldSize: 2, Logger: slog.New(slog.NewTextHandler(&log, nil))}
	local, err := New(Config{Network: "10.128.0.0/24,10.129.0.0/24"}).Open(t.Context(), id)
	require.NoError(t, err)
	defer local.Close()
	remote, err := New(Config{Listen: remoteIP}).Open(t.Context(), transport.Identity{Rank: 1, WorldSize: 2})
	require.NoError(t, err)
	defer remote.Close()
	l := listenIn(t, netns, remote)

	for index := range 2 {
		var accepting sync.WaitGroup
		accepting.Go(func() {
			_, err := l.Accept(t.Context())
			assert.NoError(t, err)
		})
		_, err := local.Dial(t.Context(), l.Addr(), transport.Peer{Rank: 1, Index: index})
		require.NoError(t, err)
		accepting.Wait()
	}
	assert.Equal(t, 1, strings.Count(log.String(), "set the same RINGO_NETWORK"), log.String())
}

// TestNeighborIgnoresAdvertisedAddress dials a rank of the same host, which has no route to the advertised address.
func TestNeighborIgnoresAdvertisedAddress(t *testing.T) {
	if ranInPrivateNetwork(t) {
		return
	}
	require.NoError(t, shell("ip address add 10.1.2.3/24 dev lo"))

	for _, cfg := range []Config{{}, {Listen: "0.0.0.0"}, {Listen: "10.1.2.3"}, {Listen: "127.0.0.2"}, {Network: "10.1.2.0/24"}} {
		cfg.Advertise = "203.0.113.7:9000"
		tr := newTransport(cfg, transport.Identity{})
		defer tr.Close()
		l, err := tr.Listen(t.Context())
		require.NoError(t, err)

		nc, err := tr.dialAny(t.Context(), l.Addr())
		require.NoError(t, err, "%+v", cfg)
		nc.Close()
	}
}
