package field

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// TestDoctor runs ringo doctor on three hosts while their network gets worse.
func TestDoctor(t *testing.T) {
	n := network(t, 3)
	ringo, err := testenv.Build(t.TempDir(), "../../../../cmd/ringo")
	require.NoError(t, err)
	doctor := func(worldSize int, timeout string, wantStatus int) string {
		var ranks []*testhosts.Process
		for rank, h := range n.Hosts {
			cmd := exec.Command(ringo, "doctor", "--device", "cpu", "-e", "64K", "-T", timeout, "-J", os.DevNull)
			cmd.Env = []string{fmt.Sprint("RINGO_RANK=", rank), fmt.Sprint("RINGO_WORLD_SIZE=", worldSize),
				"RINGO_STORE=tcp://10.99.0.1:29000", "RINGO_JOB=doctor", "RINGO_TOKEN=secret-token-for-tests", "RINGO_TRANSPORT=tcp"}
			p, err := h.Launch(h.Name, cmd)
			require.NoError(t, err)
			ranks = append(ranks, p)
		}
		for rank, p := range ranks {
			status, err := p.Wait(deadline(t, 2*time.Minute))
			require.NoError(t, err)
			assert.Equal(t, wantStatus, status, "rank %d", rank)
		}
		lines, _ := ranks[0].Lines()
		report := strings.Join(lines, "\n")
		t.Log(report)
		return report
	}
	assert.Contains(t, doctor(3, "1m", 0), "3 of 3 ranks on 3 hosts")
	assert.Contains(t, doctor(4, "6s", 1), "PROBLEM on rank 3: never reached")

	require.NoError(t, n.Hosts[1].Run("", "ip", "link", "set", "eth0", "mtu", "1400"))
	require.NoError(t, n.Drop(nil, n.Hosts[2:], testhosts.SYNPackets))
	report := doctor(3, "8s", 1)
	assert.Regexp(t, `PROBLEM on rank 1 .*: the MTU on 10.99.0.0/\d+ is 1400`, report)
	assert.Regexp(t, `PROBLEM .*cannot join.*10\.99\.0\.3`, report)
}
