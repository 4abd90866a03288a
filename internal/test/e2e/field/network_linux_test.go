package field

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/job"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// TestDeadNetworks checks that Join is fast even if each host's first interfaces are disconnected.
func TestDeadNetworks(t *testing.T) {
	dead := func(name, subnet string) testhosts.LAN {
		return testhosts.LAN{Name: name, Subnet: subnet, Disconnected: true}
	}
	j := job.New("job", job.Plan{}, hosts(t, 8, dead("dead1", "10.101.0"), dead("dead2", "10.102.0"), testhosts.Ethernet)...)
	start(t, j)
	for i, e := range expect(t, 20*time.Second, job.Joined, j.Ranks...) {
		t.Logf("%s joined after %v", j.Ranks[i].Name, e.Elapsed)
		assert.Less(t, e.Elapsed, 3*time.Second, j.Ranks[i].Name)
	}
	expectDone(t, 10*time.Second, j)
}

// TestNetworkSelection checks that data uses the rendezvous network unless RINGO_NETWORK is set.
func TestNetworkSelection(t *testing.T) {
	h := hosts(t, 2, testhosts.LAN{Name: "slow0", Subnet: "10.98.0"}, testhosts.Ethernet)
	for name, c := range map[string]struct{ master, network string }{
		"rendezvous network": {master: "10.99.0.1"},
		"interface":          {"10.98.0.1", "eth0"},
		"subnet":             {"10.98.0.1", "10.99.0.0/24"},
	} {
		before := txBytes(t, h[0], "eth0")
		j := job.New(name, job.Plan{Elements: 1_000_000}, h...)
		j.Master = c.master
		if c.network != "" {
			j.Env = []string{"RINGO_NETWORK=" + c.network}
		}
		start(t, j)
		expectDone(t, 20*time.Second, j)
		assert.Greater(t, txBytes(t, h[0], "eth0")-before, 8_000_000, "%s: bytes over eth0", name)
	}
}

// txBytes returns the number of bytes transmitted on an interface.
func txBytes(t *testing.T, h *testhosts.Host, name string) (bytes int) {
	require.NoError(t, h.Do(func() error {
		text, err := os.ReadFile(filepath.Join("/sys/class/net", name, "statistics/tx_bytes"))
		if err == nil {
			bytes, err = strconv.Atoi(strings.TrimSpace(string(text)))
		}
		return err
	}))
	return bytes
}

// TestMTUBlackHole drops large packets to one host and checks that the errors mention the MTU.
func TestMTUBlackHole(t *testing.T) {
	n := network(t, 2)
	p := endless
	p.Elements, p.PeerTimeout = 300_000, 6*time.Second
	j := job.New("job", p, n.Hosts...)
	start(t, j)
	expect(t, 20*time.Second, job.Running, j.Ranks...)
	require.NoError(t, n.Drop(nil, n.Hosts[1:], testhosts.LargePackets))
	for i, e := range expect(t, 9*time.Second, job.Failed, j.Ranks...) {
		assert.GreaterOrEqual(t, e.FailedRank, 0, "%s did not identify a failed rank: %s", j.Ranks[i].Name, e.Text)
		assert.Contains(t, e.Text, "MTU")
	}
}

// TestFirewall blocks incoming connections to one host. The errors must include its address and
// must not blame a healthy rank.
func TestFirewall(t *testing.T) {
	n := network(t, 3)
	require.NoError(t, n.Drop(nil, n.Hosts[2:], testhosts.SYNPackets))
	var jobs []*job.Job
	for i := range 4 {
		j := job.New("job"+strconv.Itoa(i), job.Plan{JoinTimeout: 15 * time.Second}, n.Hosts...)
		j.Port = job.Port + i
		jobs = append(jobs, j)
	}
	start(t, jobs...)
	for _, j := range jobs {
		expectFailure(t, 25*time.Second, []int{2, -1}, j.Ranks...)
		for i, e := range expect(t, 0, job.Failed, j.Ranks...) {
			assert.Contains(t, e.Text, "10.99.0.3", j.Ranks[i].Name)
		}
	}
}

// TestInboundTrafficDropped checks that a host that can send but not receive is identified as
// failed, even though it reports its healthy peers as unreachable.
func TestInboundTrafficDropped(t *testing.T) {
	n := network(t, 4)
	p := endless
	p.Elements = 5000
	var jobs []*job.Job
	for i := range 5 {
		j := job.New("job"+strconv.Itoa(i), p, n.Hosts...)
		j.Port = job.Port + i
		jobs = append(jobs, j)
	}
	start(t, jobs...)
	for _, j := range jobs {
		expect(t, 20*time.Second, job.Running, j.Ranks...)
	}
	require.NoError(t, n.Drop(nil, n.Hosts[3:], ""))
	for _, j := range jobs {
		expectFailure(t, 15*time.Second, []int{3}, j.Except(3)...)
	}
}

// TestIdleUnauthenticatedConns checks that idle connections to the rendezvous port cannot prevent a
// job from starting.
func TestIdleUnauthenticatedConns(t *testing.T) {
	h := hosts(t, 4)
	j := job.New("job", job.Plan{JoinTimeout: 20 * time.Second}, h[:3]...)
	j.Env = []string{"RINGO_TOKEN=6f1d0c2b9a8e4f7380b5d4c3e2f1a09b"}
	t.Cleanup(func() { logOnFailure(t, j) })
	require.NoError(t, j.Start(0))
	holdIdleConns(t, h[3], "10.99.0.1:"+strconv.Itoa(job.Port), 200)
	require.NoError(t, j.Start(1, 2))
	expectDone(t, 25*time.Second, j)
}

// holdIdleConns keeps n connections from h to addr open until t finishes, redialing as necessary.
func holdIdleConns(t *testing.T, h *testhosts.Host, addr string, n int) {
	wanted, first := make(chan struct{}, n), make(chan struct{}, n)
	for range n {
		wanted <- struct{}{}
	}
	go func() {
		_ = h.Do(func() error {
			ticker := time.NewTicker(time.Millisecond)
			defer ticker.Stop()
			for {
				select {
				case <-wanted:
				case <-t.Context().Done():
					return nil
				}
				<-ticker.C
				c, err := net.DialTimeout("tcp", addr, time.Second)
				if err != nil {
					wanted <- struct{}{}
					continue
				}
				select {
				case first <- struct{}{}:
				default:
				}
				go func() {
					stop := context.AfterFunc(t.Context(), func() { c.Close() })
					defer stop()
					_, _ = c.Read(make([]byte, 1))
					c.Close()
					wanted <- struct{}{}
				}()
			}
		})
	}()
	for range n {
		<-first
	}
}

// TestManyHosts runs a job on 128 hosts.
func TestManyHosts(t *testing.T) {
	j := job.New("job", job.Plan{Elements: 10}, hosts(t, 128)...)
	start(t, j)
	expectDone(t, 60*time.Second, j)
}
