package field

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// TestDoctor runs ringo doctor on three hosts while their network gets worse.
func TestDoctor(t *testing.T) {
	n := newNetwork(t, 3)
	ringo, err := testenv.Build(t.TempDir(), "../../../../cmd/ringo")
	require.NoError(t, err)

	// doctor starts only the first three ranks of a job, and returns the report of rank 0.
	doctor := func(hosts []*testhosts.Host, timeout time.Duration, wantStatus int) string {
		j := harness.NewTestJob(t, "doctor", nil, hosts...)
		j.Program = []string{ringo, "doctor", "--device", "cpu", "-e", "64K", "-T", timeout.String(), "-J", os.DevNull}
		j.Variables = harness.RingoVariables
		// If the peer timeout expired first, the first collective would report a firewall instead of Join.
		j.Env = []string{"RINGO_TRANSPORT=tcp", "RINGO_PEER_TIMEOUT=1m"}
		require.NoError(t, j.Start(0, 1, 2))

		for _, r := range j.Ranks[:3] {
			status, err := r.Wait(withTimeout(t, 2*time.Minute))
			require.NoError(t, err)
			assert.Equal(t, wantStatus, status, r.Name)
		}
		report := j.Ranks[0].Output()
		t.Log(report)
		return report
	}

	report := doctor(n.Hosts, time.Minute, 0)
	assert.Contains(t, report, "3 of 3 ranks on 3 hosts")

	withAbsentRank := []*testhosts.Host{n.Hosts[0], n.Hosts[1], n.Hosts[2], nil}
	report = doctor(withAbsentRank, idleOrBusy(6*time.Second, 15*time.Second), 1)
	assert.Contains(t, report, "PROBLEM on rank 3: never reached")

	require.NoError(t, n.Hosts[1].Run("", "ip", "link", "set", "eth0", "mtu", "1400"))
	require.NoError(t, harness.Firewall(n, n.Hosts[2:]))
	report = doctor(n.Hosts, idleOrBusy(8*time.Second, 15*time.Second), 1)
	assert.Regexp(t, `PROBLEM on rank 1 .*: the MTU on 10.99.0.0/\d+ is 1400`, report)
	assert.Regexp(t, `PROBLEM .*cannot join.*10\.99\.0\.3`, report)
}

// TestDoctorSuggestsSecondNetwork also gives each host a container bridge, and then follows the advice.
func TestDoctorSuggestsSecondNetwork(t *testing.T) {
	h := newHosts(t, 2, testhosts.LAN{Name: "eth1", Subnet: "10.98.0"}, testhosts.Ethernet) // the store is on the last
	for _, host := range h {
		require.NoError(t, host.Run("", "ip", "link", "add", "docker0", "up", "type", "bridge"))
		require.NoError(t, host.Run("", "ip", "address", "add", "172.17.0.1/16", "dev", "docker0"))
	}
	ringo, err := testenv.Build(t.TempDir(), "../../../../cmd/ringo")
	require.NoError(t, err)

	doctor := func(variables ...string) string {
		j := harness.NewTestJob(t, "doctor", nil, h...)
		j.Program = []string{ringo, "doctor", "--device", "cpu", "-e", "64K", "-J", os.DevNull}
		j.Variables = harness.RingoVariables
		j.Env = append(variables, "RINGO_TRANSPORT=tcp")
		start(t, j)
		harness.RequireSuccess(t, j.Ranks...)
		return j.Ranks[0].Output()
	}
	assert.Regexp(t, `RINGO_NETWORK=eth0,eth1\s`, doctor())
	assert.NotContains(t, doctor("RINGO_NETWORK=eth0,eth1"), "network-unused")
}
