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
	if !testenv.Required("netem") {
		const probe = "tc qdisc add dev lo root netem || ip tuntap add mode tun"
		testenv.Need(t, "hosts", exec.Command("unshare", "-rnpf", "--mount-proc", "sh", "-c", probe).Run)
	}

	timeout := testenv.HangTimeout.String()
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run", "^"+t.Name()+"$", "-test.timeout", timeout)
	cmd.Env = append(os.Environ(), isolateVariable+"=1")
	return cmd
}

var testLink = Link{Gbit: 0.02, Delay: 50 * time.Millisecond}

func start(t *testing.T, hosts int) *Network {
	n, err := Start(hosts, testLink, func(err error) { panic(err) })
	require.NoError(t, err)
	t.Cleanup(n.Close)
	return n
}

func TestStartNeedsIsolation(t *testing.T) {
	_, err := Start(2, testLink, nil)
	assert.ErrorContains(t, err, "not isolated")
}

// TestNetwork logs in to every host, and downloads from one. A slow machine cannot make that too fast.
func TestNetwork(t *testing.T) {
	if !Isolated() {
		out, err := isolatedTest(t).CombinedOutput()
		t.Logf("%s", out)
		require.NoError(t, err)
		return
	}

	n := start(t, 3)
	if testenv.Required("netem") {
		require.Equal(t, "netem", n.String())
	}
	for _, host := range Hosts(3) {
		out, err := exec.Command(Login, "-x", host, "uname", "-n").CombinedOutput()
		require.NoError(t, err, "%s", out)
		assert.Equal(t, host+"\n", string(out))
	}

	download(t, n, 0) // resolves the addresses
	const transfer = 300 * time.Millisecond
	want := 4*testLink.Delay + transfer // three delays for the handshake
	took := download(t, n, n.bytesIn(transfer))
	t.Logf("%v: %v, ideally %v", n, took, want)
	assert.GreaterOrEqual(t, took, want)
	assert.Less(t, took, testenv.TimeLimit(2*want))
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

	start(t, 2)
	script := fmt.Sprintf("echo daemon started; sleep %.0f; echo survived", testenv.HangTimeout.Seconds()/2)
	daemon := exec.Command(Login, Hosts(2)[1], "setsid sh -c '"+script+"'")
	daemon.Stdout = os.Stdout
	require.NoError(t, daemon.Run())
}
