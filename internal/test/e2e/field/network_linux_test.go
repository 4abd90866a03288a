package field

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// TestDeadNetworks checks that Join is fast even if each host's first interfaces are disconnected.
func TestDeadNetworks(t *testing.T) {
	h := newHosts(t, 8,
		testhosts.LAN{Name: "dead1", Subnet: "10.101.0", Disconnected: true},
		testhosts.LAN{Name: "dead2", Subnet: "10.102.0", Disconnected: true},
		testhosts.Ethernet)
	j := harness.NewTestJob(t, "job", harness.Plan{}, h...)
	start(t, j)

	for i, joined := range expect(t, 20*time.Second, harness.Joined, j.Ranks...) {
		t.Logf("%s joined after %v", j.Ranks[i].Name, joined.Elapsed)
		assert.Less(t, joined.Elapsed, testenv.TimeLimit(3*time.Second), j.Ranks[i].Name)
	}
	expectDone(t, 10*time.Second, j)
}

// TestRestrictedProc runs jobs on two hosts with the same name, which /proc does not tell apart.
func TestRestrictedProc(t *testing.T) {
	h := newHosts(t, 2)
	for name, restrict := range map[string]string{
		"absent": "mount -t tmpfs none /proc",
		"masked": "mount --bind /dev/null /proc/sys/kernel/random/boot_id",
	} {
		script := "echo same >/proc/sys/kernel/hostname && " + restrict + ` && exec "$@"`
		sandbox := harness.Override{Wrapper: []string{"unshare", "--mount", "--uts", "sh", "-c", script, "sh"}}

		j := harness.NewTestJob(t, name, harness.Plan{}, h...)
		for rank := range h {
			require.NoError(t, j.StartWith(rank, sandbox))
		}
		expectDone(t, 20*time.Second, j)
	}
}

// TestNetworkSelection checks that data uses the rendezvous network unless RINGO_NETWORK is set. In each
// case, that means eth0, whose subnet is 10.99.0.0/24.
func TestNetworkSelection(t *testing.T) {
	h := newHosts(t, 2, testhosts.LAN{Name: "slow0", Subnet: "10.98.0"}, testhosts.Ethernet)
	sentOverEth0 := func() (bytes int) {
		err := h[0].Do(func() (err error) {
			bytes, err = testhosts.BytesSent()
			return err
		})
		require.NoError(t, err)
		return bytes
	}

	tests := map[string]struct {
		master string
		env    []string
	}{
		"rendezvous network": {master: "10.99.0.1"},
		"interface":          {master: "10.98.0.1", env: []string{"RINGO_NETWORK=eth0"}},
		"subnet":             {master: "10.98.0.1", env: []string{"RINGO_NETWORK=10.99.0.0/24"}},
	}
	for name, test := range tests {
		before := sentOverEth0()
		j := harness.NewTestJob(t, name, harness.Plan{Elements: []int{1_000_000}}, h...)
		j.Master = test.master
		j.Env = test.env
		start(t, j)
		expectDone(t, 20*time.Second, j)

		// A rank sends 4 MB in each of five steps.
		assert.Greater(t, sentOverEth0()-before, 8_000_000, "%s: bytes over eth0", name)
	}
}

// TestSeveralNetworks checks that both ends of a connection use the listed networks in proportion to
// their speeds. The links are rate-limited because the shares are arbitrary if the CPU is the bottleneck.
func TestSeveralNetworks(t *testing.T) {
	slow := testhosts.LAN{Name: "eth1", Subnet: "10.98.0", Rate: "30mbit"}
	fast := testhosts.Ethernet
	fast.Rate = "90mbit"
	h := newHosts(t, 2, slow, fast)

	j := harness.NewTestJob(t, "job", harness.Plan{Elements: []int{4_000_000}}, h...)
	j.Master = "10.98.0.1"
	j.Env = []string{"RINGO_NETWORK=eth1,eth0"}
	start(t, j)
	expectDone(t, 40*time.Second, j)

	const total = 5 * 16e6 // a rank sends 16 MB in each of five steps
	for i, host := range h {
		require.NoError(t, host.Do(func() error {
			bytes, err := testhosts.BytesSent()
			share := float64(bytes) / total
			t.Logf("host %d has sent %.2f of its data over eth0", i, share)
			assert.InDelta(t, 0.75, share, 0.15, "share of eth0 on host %d", i)
			return err
		}))
	}
}

// TestListedNetworkIsDead checks that a job says so if it cannot use one of its networks, and goes on.
func TestListedNetworkIsDead(t *testing.T) {
	h := newHosts(t, 2, testhosts.LAN{Name: "dead1", Subnet: "10.101.0", Disconnected: true}, testhosts.Ethernet)
	plan := endless
	plan.Elements = []int{100_000}
	plan.PeerTimeout = idleOrBusy(2*time.Second, 6*time.Second)
	j := harness.NewTestJob(t, "job", plan, h...)
	j.Env = []string{"RINGO_NETWORK=eth0,dead1"}
	start(t, j)

	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	defer cancel()
	warning, err := j.Ranks[0].WaitForLine(ctx, func(line string) bool { return strings.Contains(line, "cannot open a further connection") })
	require.NoError(t, err)
	assert.Contains(t, warning, "10.101.0.2")
	assert.Empty(t, j.Ranks[0].Events(harness.Failed))
}

// TestMTUBlackHole drops large packets to one host and checks that the errors mention the MTU.
func TestMTUBlackHole(t *testing.T) {
	n := newNetwork(t, 2)
	plan := endless
	plan.Elements = []int{300_000}
	plan.PeerTimeout = idleOrBusy(6*time.Second, 10*time.Second)
	j := harness.NewTestJob(t, "job", plan, n.Hosts...)
	start(t, j)
	expect(t, 20*time.Second, harness.Stepped, j.Ranks...)

	require.NoError(t, harness.MTUBlackHole(n, n.Hosts[1:]))
	for i, failure := range expect(t, 9*time.Second, harness.Failed, j.Ranks...) {
		assert.GreaterOrEqual(t, failure.FailedRank, 0, "%s did not identify a failed rank: %s", j.Ranks[i].Name, failure.Text)
		assert.Contains(t, failure.Text, "MTU")
	}
}

// TestFirewall blocks incoming connections to one host. The errors must include its address and
// must not blame a healthy rank.
func TestFirewall(t *testing.T) {
	n := newNetwork(t, 3)
	require.NoError(t, harness.Firewall(n, n.Hosts[2:]))
	jobs := identicalJobs(t, 4, harness.Plan{JoinTimeout: idleOrBusy(15*time.Second, 30*time.Second)}, n.Hosts...)
	start(t, jobs...)

	for _, j := range jobs {
		failures := expectFailure(t, 25*time.Second, []int{2, harness.NoRank}, j.Ranks...)
		for i, failure := range failures {
			assert.Contains(t, failure.Text, "10.99.0.3", j.Ranks[i].Name)
		}
	}
}

// TestInboundTrafficDropped checks that a host that can send but not receive is identified as
// failed, even though it reports its healthy peers as unreachable.
func TestInboundTrafficDropped(t *testing.T) {
	n := newNetwork(t, 4)
	plan := endless
	plan.Elements = []int{5000}
	jobs := identicalJobs(t, 5, plan, n.Hosts...)
	start(t, jobs...)
	for _, j := range jobs {
		expect(t, 20*time.Second, harness.Stepped, j.Ranks...)
	}

	require.NoError(t, harness.Block(n, nil, n.Hosts[3:]))
	for _, j := range jobs {
		expectFailure(t, 15*time.Second, []int{3}, j.Except(3)...)
	}
}

// TestIdleUnauthenticatedConns checks that idle connections to the rendezvous port cannot prevent a
// job from starting.
func TestIdleUnauthenticatedConns(t *testing.T) {
	h := newHosts(t, 4)
	j := harness.NewTestJob(t, "job", harness.Plan{JoinTimeout: testenv.TimeLimit(20 * time.Second)}, h[:3]...)
	j.Env = []string{"RINGO_TOKEN=" + harness.Token}
	require.NoError(t, j.Start(0))

	holdIdleConns(t, h[3], fmt.Sprint("10.99.0.1:", harness.Port), 200)
	require.NoError(t, j.Start(1, 2))
	expectDone(t, 25*time.Second, j)
}

// holdIdleConns keeps n connections from h to addr open until t finishes, and replaces those that the
// server closes. It returns after n dials have succeeded.
func holdIdleConns(t *testing.T, h *testhosts.Host, addr string, n int) {
	dialer := &idleDialer{addr: addr, missing: make(chan struct{}, n), connected: make(chan struct{}, n)}
	for range n {
		dialer.missing <- struct{}{}
	}

	go func() {
		_ = h.Do(func() error {
			dialer.run(t.Context())
			return nil
		})
	}()
	for range n {
		<-dialer.connected
	}
}

// An idleDialer opens connections on which it never sends.
type idleDialer struct {
	addr      string
	missing   chan struct{} // holds a token for each connection to open
	connected chan struct{} // receives a token for each successful dial, unless it is full
}

// run dials until ctx is done, at most once per millisecond. It must dial on the calling goroutine,
// because only that is on the host.
func (d *idleDialer) run(ctx context.Context) {
	ticker := time.NewTicker(time.Millisecond)
	defer ticker.Stop()
	for {
		select {
		case <-d.missing:
		case <-ctx.Done():
			return
		}
		<-ticker.C

		conn, err := net.DialTimeout("tcp", d.addr, time.Second)
		if err != nil { // rank 0 may not be listening yet
			d.missing <- struct{}{}
			continue
		}
		select {
		case d.connected <- struct{}{}:
		default:
		}
		go d.hold(ctx, conn)
	}
}

// hold keeps conn open until the server reacts or ctx is done, and then asks for a replacement.
func (d *idleDialer) hold(ctx context.Context, conn net.Conn) {
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()

	_, _ = conn.Read(make([]byte, 1))
	conn.Close()
	d.missing <- struct{}{}
}

// TestManyHosts runs a job on 128 hosts.
func TestManyHosts(t *testing.T) {
	h := newHosts(t, 128)
	j := harness.NewTestJob(t, "job", harness.Plan{Elements: []int{10}}, h...)
	start(t, j)
	expectDone(t, 60*time.Second, j)
}
