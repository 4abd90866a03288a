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
		slow      int  // the rank that has not called Shrink at the exit
		container bool // the address of rank 1 disappears too
	}{
		{name: "before its vote", slow: 1},
		{name: "before its vote, in a container", slow: 1, container: true},
		{name: "after its vote", slow: 2},
		{name: "after its vote, in a container", slow: 2, container: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			n := newNetwork(t, 4)
			plan := endless
			plan.Shrink = true
			plan.PeerTimeout = time.Hour

			j := harness.NewTestJob(t, "job", plan, n.Hosts...)
			crashBesideSlowRank(t, j, test.slow)

			victim := j.Ranks[1]
			victim.Kill()
			expectExit(t, victim)
			if test.container {
				require.NoError(t, n.Unplug(n.Hosts[1]))
			}
			j.Ranks[2].Unstall()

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

// TestResetConnectionsCostNoVoter ends the connections of rank 2 while it is waiting in Shrink for rank 1.
func TestResetConnectionsCostNoVoter(t *testing.T) {
	h := newHosts(t, 4)
	plan := endless
	plan.Shrink = true
	plan.PeerTimeout = time.Hour

	j := harness.NewTestJob(t, "job", plan, h...)
	crashBesideSlowRank(t, j, 1)

	j.Ranks[2].Freeze() // so that it cannot reconnect
	require.NoError(t, harness.ResetConnections(h[2]))
	sleep.For(t.Context(), 6*time.Second) // twice as long as it takes to notice a vanished address
	j.Ranks[2].Thaw()
	j.Ranks[1].Unstall()

	survivors := j.Except(3)
	for _, shrunk := range expect(t, 30*time.Second, harness.Shrunk, survivors...) {
		assert.Len(t, shrunk.Members, len(survivors))
	}
}

// crashBesideSlowRank starts a job of four ranks, kills rank 3, and returns when the others have reacted. The slow rank,
// which must not be rank 0, calls Shrink only after Unstall.
func crashBesideSlowRank(t *testing.T, j *harness.Job, slow int) {
	t.Helper()

	// Both ranks stall after the first step, so some other rank is waiting for rank 3 when it crashes.
	require.NoError(t, j.Start(1, 2, 3))
	j.Ranks[slow].Stall()
	j.Ranks[3].Stall()
	require.NoError(t, j.Start(0))
	expect(t, 30*time.Second, harness.Stalled, j.Ranks[slow], j.Ranks[3])

	j.Ranks[3].Kill()
	expect(t, 30*time.Second, harness.Failed, j.Except(slow, 3)...)
	sleep.For(t.Context(), time.Second) // no event shows that a rank has written to the store
}
