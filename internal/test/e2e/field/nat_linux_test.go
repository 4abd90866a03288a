package field

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// behind creates a host behind router, which forwards the given ports to it, if any. All such hosts have the same
// name, so that only their network namespaces tell them apart.
func behind(t *testing.T, n *testhosts.Network, router *testhosts.Host, address, ports string) *testhosts.Host {
	t.Helper()
	h, err := n.AddBehind(router, "private", address)
	require.NoError(t, err)
	if ports != "" {
		require.NoError(t, router.Forward(ports, h))
	}
	return h
}

// TestAdviceBehindNAT checks the errors of two ranks that have not set RINGO_ADVERTISE.
func TestAdviceBehindNAT(t *testing.T) {
	const seen = "the store sees the dialed rank at 10.99.0.2, but that rank has published another address"
	for name, c := range map[string]struct {
		addresses [2]string // of the ranks
		server    int       // the rank that serves the store
		env       []string
		want      []string
	}{
		"own address": {
			addresses: [2]string{"172.17.0.2", "172.17.0.2"},
			want:      []string{seen, "connection refused"},
		},
		"own port": {
			addresses: [2]string{"172.17.0.2", "172.17.0.2"},
			env:       []string{"RINGO_PORTS=29001"},
			want:      []string{seen, "a different process is listening"},
		},
		"same subnet": {
			addresses: [2]string{"172.17.0.2", "172.17.0.3"},
			want:      []string{seen},
		},
		"two clouds": {
			addresses: [2]string{"192.168.1.2", "192.168.2.2"},
			want:      []string{seen},
		},
		"dialed rank serves the store": {
			addresses: [2]string{"172.17.0.2", "172.17.0.2"},
			server:    1,
			want:      []string{"the dialing rank reaches the store through NAT"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNetwork(t, 2)
			var hosts []*testhosts.Host
			for i, router := range n.Hosts {
				hosts = append(hosts, behind(t, n, router, c.addresses[i], testhosts.AllPorts))
			}

			j := harness.NewTestJob(t, "job", harness.Plan{}, hosts...)
			j.Variables = harness.RingoVariables
			j.Master = n.Hosts[c.server].Addresses[0]
			j.Env = c.env
			for rank := range hosts {
				serve := fmt.Sprint("RINGO_SERVE=", rank == c.server)
				require.NoError(t, j.StartWith(rank, harness.Override{Env: []string{serve}}))
			}

			for _, e := range expect(t, 30*time.Second, harness.Failed, j.Ranks...) {
				assert.Contains(t, e.Text, "set RINGO_ADVERTISE on the dialed rank")
				assert.NotContains(t, e.Text, "RINGO_CONNS")
				for _, text := range c.want {
					assert.Contains(t, e.Text, text)
				}
			}
		})
	}
}

// TestDialedRankTimesOutFirst checks the advice if the rank behind NAT gives up while the other one is still dialing.
func TestDialedRankTimesOutFirst(t *testing.T) {
	n := newNetwork(t, 2)
	require.NoError(t, n.Hosts[0].Run("", "ip", "route", "add", "default", "dev", "eth0")) // where nobody answers
	patient := harness.Plan{JoinTimeout: time.Hour, PeerTimeout: time.Hour}
	j := harness.NewTestJob(t, "job", patient, n.Hosts[0], behind(t, n, n.Hosts[1], "192.168.1.2", ""))
	require.NoError(t, j.Start(0))
	expect(t, 30*time.Second, harness.Joining, j.Ranks[0])

	impatient := patient
	impatient.JoinTimeout = idleOrBusy(3*time.Second, 15*time.Second)
	require.NoError(t, j.StartWith(1, harness.Override{Plan: impatient}))

	for _, e := range expect(t, 30*time.Second, harness.Failed, j.Ranks...) {
		assert.Contains(t, e.Text, "it may be unable to dial rank 1: the store sees the dialed rank at 10.99.0.2")
	}
}

// TestNoAdviceWithoutNAT blocks the data network of hosts that the store sees on another one.
func TestNoAdviceWithoutNAT(t *testing.T) {
	h := newHosts(t, 2, testhosts.LAN{Name: "dead1", Subnet: "10.101.0", Disconnected: true}, testhosts.Ethernet)
	j := harness.NewTestJob(t, "job", harness.Plan{}, h...)
	j.Env = []string{"RINGO_NETWORK=dead1"}
	start(t, j)

	for _, e := range expect(t, 30*time.Second, harness.Failed, j.Ranks...) {
		assert.Contains(t, e.Text, "10.101.0.2")
		assert.NotRegexp(t, "NAT|RINGO_ADVERTISE", e.Text)
	}
}

// startAdvertised starts a job whose rank r runs behind the router n.Hosts[routers[r]]. The routers do not forward
// connections from the inside, and all hosts have the same private address.
func startAdvertised(t *testing.T, n *testhosts.Network, plan harness.Plan, routers ...int) *harness.Job {
	var private []*testhosts.Host
	for _, router := range n.Hosts {
		private = append(private, behind(t, n, router, "172.17.0.2", testhosts.AllPorts))
	}
	var hosts []*testhosts.Host
	for _, router := range routers {
		hosts = append(hosts, private[router])
	}

	j := harness.NewTestJob(t, "job", plan, hosts...)
	j.Variables = harness.RingoVariables
	j.Master = n.Hosts[routers[0]].Addresses[0]
	for rank, router := range routers {
		env := []string{"RINGO_ADVERTISE=" + n.Hosts[router].Addresses[0], fmt.Sprint("RINGO_SERVE=", rank == 0)}
		require.NoError(t, j.StartWith(rank, harness.Override{Env: env}))
	}
	return j
}

// TestNeighborsBehindNAT runs two ranks on each host, including that of the store. After a link has failed, the
// link test must drop only the host that is cut off.
func TestNeighborsBehindNAT(t *testing.T) {
	n := newNetwork(t, 3)
	plan := endless
	plan.Shrink = true
	j := startAdvertised(t, n, plan, 0, 0, 1, 1, 2)
	expect(t, 30*time.Second, harness.Stepped, j.Ranks...)

	// Rank 4 keeps its connection to the store, so only the link test can drop it.
	notStore := fmt.Sprintf("tcp sport != %d tcp dport != %[1]d", harness.Port)
	require.NoError(t, n.Drop(nil, n.Hosts[2:], notStore))

	for _, e := range expect(t, time.Minute, harness.Shrunk, j.Except(4)...) {
		assert.Len(t, e.Members, 4)
	}
}

// TestStoreMovesBehindNAT checks that the store can move to a rank that others reach only at its advertised address.
func TestStoreMovesBehindNAT(t *testing.T) {
	plan := endless
	plan.WithoutRankZero = true
	j := startAdvertised(t, newNetwork(t, 3), plan, 0, 1, 1, 2, 2)
	harness.RequireSuccess(t, j.Ranks[0])
	assert.NotContains(t, j.Ranks[0].Output(), "cannot hand over")

	expect(t, 30*time.Second, harness.Stepped, j.Except(0)...)
	j.Stop()
	expect(t, 30*time.Second, harness.Done, j.Except(0)...)
}

// TestStoreBehindOwnRouter has a rank that dials the store on its own host at the router's address, without advertising it.
func TestStoreBehindOwnRouter(t *testing.T) {
	n := newNetwork(t, 1)
	h := behind(t, n, n.Hosts[0], "172.17.0.2", testhosts.AllPorts)
	j := harness.NewTestJob(t, "job", harness.Plan{JoinTimeout: time.Hour}, h, h)
	j.Variables = harness.RingoVariables
	j.Master = n.Hosts[0].Addresses[0]
	require.NoError(t, j.StartWith(0, harness.Override{Env: []string{"RINGO_SERVE=true"}}))
	expect(t, 30*time.Second, harness.Joining, j.Ranks[0])

	impatient := harness.Plan{JoinTimeout: idleOrBusy(2*time.Second, 15*time.Second)}
	require.NoError(t, j.StartWith(1, harness.Override{Plan: impatient}))
	for _, e := range expect(t, 30*time.Second, harness.Failed, j.Ranks[1]) {
		assert.Contains(t, e.Text, "set RINGO_ADVERTISE=10.99.0.1")
	}
}
