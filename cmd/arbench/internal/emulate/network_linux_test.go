package emulate

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// isolateVariable makes the test binary call Isolate.
const isolateVariable = "EMULATE_TEST_ISOLATE"

func TestMain(m *testing.M) {
	if os.Getenv(isolateVariable) != "" && !Isolated() {
		status, err := Isolate(context.Background())
		if err != nil {
			panic(err)
		}
		os.Exit(status)
	}
	m.Run()
}

// isolatedTest returns a command that runs t in an isolated process.
func isolatedTest(t *testing.T) *exec.Cmd {
	testenv.Long(t)
	testenv.Need(t, "hosts", exec.Command("unshare", "-rnpf", "--mount-proc", "ip", "tuntap", "add", "mode", "tun").Run)

	timeout := testenv.HangTimeout.String()
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run", "^"+t.Name()+"$", "-test.timeout", timeout)
	cmd.Env = append(os.Environ(), isolateVariable+"=1")
	return cmd
}

// runIsolated runs t in an isolated process.
func runIsolated(t *testing.T) {
	out, err := isolatedTest(t).CombinedOutput()
	t.Logf("%s", out)
	require.NoError(t, err)
}

var ideal = Spec{Hosts: 3, Gbit: 0.02, Latency: 50 * time.Millisecond}

func start(t *testing.T, spec Spec) *Network {
	n, err := Start(spec, testenv.Seed(t), func(err error) { panic(err) })
	require.NoError(t, err)
	t.Cleanup(n.Close)
	return n
}

func TestStartNeedsIsolation(t *testing.T) {
	_, err := Start(ideal, 0, nil)
	assert.ErrorContains(t, err, "not isolated")
}

// TestNetwork logs in to every host, and downloads from one. A slow machine cannot make that too fast.
func TestNetwork(t *testing.T) {
	if !Isolated() {
		runIsolated(t)
		return
	}

	n := start(t, ideal)
	for _, host := range Hosts(3) {
		out, err := exec.Command(Login, "-x", host, "uname", "-n").CombinedOutput()
		require.NoError(t, err, "%s", out)
		assert.Equal(t, host+"\n", string(out))
	}

	download(t, n, 0) // resolves the addresses
	const transfer = 300 * time.Millisecond
	want := 4*ideal.Latency + transfer // three delays for the handshake
	before := n.Record()
	took := download(t, n, bytesIn(transfer, ideal.Gbit))
	t.Logf("%v: %v, ideally %v", n, took, want)
	assert.GreaterOrEqual(t, took, want)
	assert.Less(t, took, testenv.TimeLimit(2*want))

	r := n.Record().Since(before)
	assert.InEpsilon(t, transfer, r.Transmission, 0.5)
	assert.Equal(t, time.Duration(r.Packets)*ideal.Latency, r.Delay)
	assert.GreaterOrEqual(t, r.Active, transfer)
	assert.Less(t, r.MeanLateness(), testenv.TimeLimit(time.Millisecond))
}

// TestOverload emulates a network that no machine can carry: a packet takes nanoseconds on it.
func TestOverload(t *testing.T) {
	if !Isolated() {
		runIsolated(t)
		return
	}

	spec := Spec{Hosts: 2, Gbit: MaxGbit}
	n := start(t, spec)
	download(t, n, 4<<20)

	r := n.Record()
	assert.Positive(t, r.CPU)
	assert.Positive(t, r.Lateness)
	assert.Greater(t, spec.Strain(r), 1.0)
	assert.Less(t, spec.Feasible(r).Gbit, 100.0)
}

// TestLimitedConnectionBetweenSites checks that the switch applies the conditions to real connections.
func TestLimitedConnectionBetweenSites(t *testing.T) {
	if !Isolated() {
		runIsolated(t)
		return
	}

	spec := Spec{Hosts: 2, Gbit: 1, Flow: 0.02, Sites: "01", Distance: 25 * time.Millisecond}
	n := start(t, spec)

	const transfer = 200 * time.Millisecond
	want := 4*spec.Distance + transfer
	took := download(t, n, maxPacket+bytesIn(transfer, spec.Flow)) // the first packet does not wait
	assert.GreaterOrEqual(t, took, want)
	assert.Less(t, took, testenv.TimeLimit(2*want))
}

// TestLoss checks that an unmodified TCP repairs the loss of single packets.
func TestLoss(t *testing.T) {
	if !Isolated() {
		runIsolated(t)
		return
	}

	n := start(t, Spec{Hosts: 2, Gbit: 1, Loss: 0.02})
	const packets = 1000
	download(t, n, packets*mtu)
	assert.Greater(t, n.Record().Packets, int64(packets))
	assert.Regexp(t, `; [1-9]\d* of \d+ were dropped; TCP with cubic`, n.String())

	routes, err := exec.Command("ip", "route").Output()
	require.NoError(t, err)
	assert.Regexp(t, `^\S+ dev eth0 scope link congctl cubic\s*$`, string(routes))
	for _, name := range []string{"tcp_slow_start_after_idle", "tcp_early_retrans"} {
		value, err := os.ReadFile("/proc/sys/net/ipv4/" + name)
		require.NoError(t, err)
		assert.NotEqual(t, "0\n", string(value), name)
	}
}

// download returns the time in which this host connects to the second one and receives size bytes.
func download(t *testing.T, n *Network, size int) time.Duration {
	var listener net.Listener
	require.NoError(t, n.hosts[1].Do(func() (err error) {
		listener, err = net.Listen("tcp", n.hosts[1].Name+":0")
		return err
	}))
	defer listener.Close()
	go func() {
		if conn, err := listener.Accept(); err == nil {
			_, _ = conn.Write(make([]byte, size)) // the receiver counts
			conn.Close()
		}
	}()

	begin := time.Now()
	conn, err := net.Dial("tcp", listener.Addr().String())
	require.NoError(t, err)
	defer conn.Close()
	received, err := io.Copy(io.Discard, conn)
	require.NoError(t, err)
	require.EqualValues(t, size, received)
	return time.Since(begin)
}

// TestKillLeavesNothing kills the caller of Isolate while another host runs a daemon.
func TestKillLeavesNothing(t *testing.T) {
	if !Isolated() {
		p := cmdtest.Start(t, isolatedTest(t))
		p.AwaitLine(t, "daemon started")
		require.NoError(t, p.Cmd.Process.Kill())
		assert.Empty(t, p.ReadRest()) // returns when no process has the pipe open
		_ = p.Cmd.Wait()              // it was killed
		return
	}

	start(t, ideal)
	script := fmt.Sprintf("echo daemon started; sleep %.0f; echo survived", testenv.HangTimeout.Seconds()/2)
	daemon := exec.Command(Login, Hosts(2)[1], "setsid sh -c '"+script+"'")
	daemon.Stdout = os.Stdout
	require.NoError(t, daemon.Run())
}
