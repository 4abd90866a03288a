package field

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// TestHeldCollector keeps the goroutines of one rank from running for longer than a frozen rank would be tolerated.
// The cases run at the same time, since each waits for the peer timeout.
func TestHeldCollector(t *testing.T) {
	const hold = 16 * time.Second
	h := newHosts(t, 3)

	tests := []struct {
		name   string
		hosts  []*testhosts.Host
		victim int
		env    []string
	}{
		{name: "separate hosts", hosts: h, victim: 1},
		{name: "serving rank", hosts: h, victim: 0},
		{name: "one host and one P", hosts: []*testhosts.Host{h[0], h[0], h[0]}, victim: 2, env: []string{"GOMAXPROCS=1"}},
	}
	var jobs []*harness.Job
	for i, test := range tests {
		j := harness.NewTestJob(t, test.name, endless, test.hosts...)
		j.Port = harness.Port + i
		j.Env = test.env
		jobs = append(jobs, j)
	}
	start(t, jobs...)

	for i, j := range jobs {
		expect(t, 30*time.Second, harness.Stepped, j.Ranks...)
		j.Ranks[tests[i].victim].HoldCollector(hold)
	}
	for _, j := range jobs {
		j.Stop() // the victim reads this command only after the hold
	}
	expectDone(t, 2*hold, jobs...)
}

// TestContainerExit lets the addresses of ranks disappear together with their processes. No lease can expire during the
// test, so the survivors must recognize the exits in another way.
func TestContainerExit(t *testing.T) {
	for _, victims := range [][]int{{2}, {1, 3}} {
		t.Run(fmt.Sprint(victims), func(t *testing.T) {
			n := newNetwork(t, 4)
			plan := endless
			plan.Shrink = true
			plan.PeerTimeout = time.Hour

			j := harness.NewTestJob(t, "job", plan, n.Hosts...)
			start(t, j)
			expect(t, 30*time.Second, harness.Stepped, j.Ranks...)

			// The survivors must not get to send a ping while a victim's host still refuses it.
			survivors := j.Except(victims...)
			for _, r := range survivors {
				r.Freeze()
			}
			for _, victim := range victims {
				j.Ranks[victim].Kill()
				expectExit(t, j.Ranks[victim])
				require.NoError(t, n.Unplug(n.Hosts[victim]))
			}
			for _, r := range survivors {
				r.Thaw()
			}

			for _, shrunk := range expect(t, 10*time.Second, harness.Shrunk, survivors...) {
				assert.Len(t, shrunk.Members, len(survivors))
			}
			assert.Regexp(t, "evicted rank.*: exited, and the address no longer answers", survivors[0].Output())
			j.Stop()
			expect(t, 30*time.Second, harness.Done, survivors...)
		})
	}
}

// TestResetConnectionsCostNoRank ends the connections of rank 2 just before a recovery, as a proxy does when it restarts.
// That rank seems to have hung up and shows no reaction, but its host still answers.
func TestResetConnectionsCostNoRank(t *testing.T) {
	h := newHosts(t, 4)
	plan := endless
	plan.Shrink = true
	plan.PeerTimeout = time.Hour

	j := harness.NewTestJob(t, "job", plan, h...)
	start(t, j)
	expect(t, 30*time.Second, harness.Stepped, j.Ranks...)

	j.Ranks[2].Freeze() // so that it cannot reconnect
	require.NoError(t, harness.ResetConnections(h[2]))
	j.Ranks[3].Kill()
	sleep.For(t.Context(), 6*time.Second) // three times as long as a vanished address may be silent
	j.Ranks[2].Thaw()

	survivors := j.Except(3)
	for _, shrunk := range expect(t, 30*time.Second, harness.Shrunk, survivors...) {
		assert.Len(t, shrunk.Members, len(survivors))
	}
	assert.Equal(t, 1, strings.Count(j.Ranks[0].Output(), "evicted rank"))
}
