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

// TestExitDuringRecovery lets rank 1 exit after it has reacted to the crash of rank 3. No call uses its connections
// anymore, and no lease can expire during the test. Rank 1 is often the coordinator by then, because it has reported
// the crash.
func TestExitDuringRecovery(t *testing.T) {
	tests := []struct {
		name      string
		voted     bool // rank 1 exits inside Shrink, and not before it
		container bool // its address disappears too
	}{
		{name: "before its vote"},
		{name: "before its vote, in a container", container: true},
		{name: "after its vote", voted: true},
		{name: "after its vote, in a container", voted: true, container: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			n := newNetwork(t, 4)
			plan := endless
			plan.Shrink = true
			plan.PeerTimeout = time.Hour

			j := harness.NewTestJob(t, "job", plan, n.Hosts...)
			require.NoError(t, j.Start(1, 2, 3))
			victim := j.Ranks[1]
			crasher := j.Ranks[3]

			// The slow rank does not call Shrink yet, so the recovery is still under way at the exit. The crasher stalls
			// after the same step, so that some rank is waiting for it.
			slow := victim
			if test.voted {
				slow = j.Ranks[2]
			}
			slow.Stall()
			crasher.Stall()
			require.NoError(t, j.Start(0))
			expect(t, 30*time.Second, harness.Stalled, slow, crasher)

			crasher.Kill()
			expect(t, 30*time.Second, harness.Failed, j.Ranks[0])
			sleep.For(t.Context(), time.Second) // no event shows that the victim has written to the store

			victim.Kill()
			expectExit(t, victim)
			if test.container {
				require.NoError(t, n.Unplug(n.Hosts[1]))
			}
			if test.voted {
				slow.Unstall()
			}

			survivors := j.Except(1, 3)
			for _, shrunk := range expect(t, 10*time.Second, harness.Shrunk, survivors...) {
				assert.Len(t, shrunk.Members, len(survivors))
			}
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
