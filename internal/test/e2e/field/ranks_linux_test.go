package field

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// TestFrozen stops one or two ranks, as a debugger or a paused VM would, including the rank that
// serves the store. All other ranks must identify a stopped rank. The cases run at the same time, since
// each waits for the peer timeout.
func TestFrozen(t *testing.T) {
	h := newHosts(t, 4)
	layouts := map[string][]*testhosts.Host{"separate hosts": h, "on one host": {h[0], h[0], h[0], h[0]}}

	type testCase struct {
		job     *harness.Job
		victims []int
	}
	var cases []testCase
	for name, layout := range layouts {
		for _, victims := range [][]int{{0}, {1}, {0, 2}, {2, 3}} {
			j := harness.NewTestJob(t, fmt.Sprintf("%s, %v frozen:", name, victims), endless, layout...)
			j.Port = harness.Port + len(cases)
			start(t, j)
			cases = append(cases, testCase{j, victims})
		}
	}
	for _, c := range cases {
		expect(t, 30*time.Second, harness.Stepped, c.job.Ranks...)
	}

	for _, c := range cases {
		for _, victim := range c.victims {
			c.job.Ranks[victim].Freeze()
		}
	}
	deadline := time.Now().Add(15 * time.Second)
	for _, c := range cases {
		expectFailure(t, time.Until(deadline), c.victims, c.job.Except(c.victims...)...)
	}
}

// TestResumedRankDoesNotWrite stops a rank during a collective and resumes it after its peer has
// timed out and reused its buffer. The resumed rank must not write to that buffer.
func TestResumedRankDoesNotWrite(t *testing.T) {
	h := newHosts(t, 1)[0]
	plan := harness.Plan{
		Steps:       harness.Endless,
		Elements:    []int{8_000_000},
		Shared:      true,
		OpTimeout:   idleOrBusy(2*time.Second, 10*time.Second),
		PeerTimeout: idleOrBusy(10*time.Second, 50*time.Second), // OpTimeout must expire first
		Watch:       3 * time.Second,
	}
	jobs := identicalJobs(t, 3, plan, h, h)
	start(t, jobs...)

	for _, j := range jobs {
		expect(t, 30*time.Second, harness.Stepped, j.Ranks...)
		j.Ranks[1].Freeze()
	}
	for _, j := range jobs {
		expect(t, 20*time.Second, harness.Watching, j.Ranks[0])
		j.Ranks[1].Thaw()
	}
	for _, j := range jobs {
		expectExit(t, j.Ranks[0])
		assert.Empty(t, j.Ranks[0].Events(harness.Overwritten))
	}
}

// TestStraggler checks that waiting ranks log the straggler well before the operation times out.
func TestStraggler(t *testing.T) {
	h := newHosts(t, 1)[0]
	j := harness.NewTestJob(t, "job", harness.Plan{}, h, h, h)
	require.NoError(t, j.Start(0, 2))
	require.NoError(t, j.StartWith(1, harness.Override{Plan: harness.Plan{Delay: time.Hour}}))
	expect(t, 20*time.Second, harness.Stepped, j.Ranks...)

	mentionsRank1 := regexp.MustCompile(`(rank|late|missing|wait)[^0-9]*\b1\b`)
	ctx := withTimeout(t, 35*time.Second) // Config.WarnAfter defaults to 30 s
	for _, r := range j.Except(1) {
		stepped := false // messages before the first step are about Join
		_, err := r.WaitForLine(ctx, func(line string) bool {
			if e, ok := harness.ParseEvent(line); ok {
				stepped = stepped || e.Kind == harness.Stepped
				return false
			}
			return stepped && mentionsRank1.MatchString(line)
		})
		assert.NoError(t, err, "no warning about rank 1")
	}
}

// TestRejoinWithoutFailedRank checks that the survivors of a crash can close their group and join a
// smaller one.
func TestRejoinWithoutFailedRank(t *testing.T) {
	h := newHosts(t, 1)[0]
	plan := harness.Plan{Rejoin: true, JoinTimeout: testenv.TimeLimit(8 * time.Second)}
	crashing := plan
	crashing.Crash = true

	var jobs []*harness.Job
	for i := range 5 {
		tcpStore := fmt.Sprint("tcp://127.0.0.1:", harness.Port+i)
		for _, store := range []string{tcpStore, fileStore(t)} {
			j := harness.NewTestJob(t, store, plan, h, h, h)
			j.Store = store
			require.NoError(t, j.Start(0, 2))
			require.NoError(t, j.StartWith(1, harness.Override{Plan: crashing}))
			jobs = append(jobs, j)
		}
	}

	for _, j := range jobs {
		expect(t, 30*time.Second, harness.Done, j.Except(1)...)
	}
}

// TestRestartDuringJoin checks that a rank that is killed while waiting in Join can be restarted. The
// delay varies the stage of Join at which it dies.
func TestRestartDuringJoin(t *testing.T) {
	const ranks = 3
	h := newHosts(t, ranks)
	for i, delay := range []time.Duration{0, 50 * time.Millisecond, 500 * time.Millisecond} {
		for victim := range ranks {
			name := fmt.Sprintf("rank %d, killed after %v:", victim, delay)
			j := harness.NewTestJob(t, name, harness.Plan{JoinTimeout: testenv.TimeLimit(20 * time.Second)}, h...)
			j.Port = harness.Port + ranks*i + victim

			// Join cannot complete while a rank is held back.
			witness := (victim + 1) % ranks
			heldBack := (victim + 2) % ranks
			require.NoError(t, j.Start(victim, witness))
			expect(t, 20*time.Second, harness.Joining, j.Ranks[victim], j.Ranks[witness])

			<-time.After(delay)
			j.Ranks[victim].Kill()
			expectExit(t, j.Ranks[victim])

			require.NoError(t, j.Start(victim, heldBack))
			expectDone(t, 20*time.Second, j)
		}
	}
}

// TestCrashDuringJoin checks that the error identifies a rank that died during Join and was not
// restarted. Rank 2 never starts.
func TestCrashDuringJoin(t *testing.T) {
	h := newHosts(t, 2)
	peerTimeout := idleOrBusy(2*time.Second, 10*time.Second)
	plan := harness.Plan{JoinTimeout: 3 * peerTimeout, PeerTimeout: peerTimeout}
	j := harness.NewTestJob(t, "job", plan, h[0], h[1], h[0])
	require.NoError(t, j.Start(0, 1))
	expect(t, 20*time.Second, harness.Joining, j.Ranks[:2]...)

	<-time.After(time.Second) // let both ranks reach the rendezvous
	j.Ranks[1].Kill()

	failure := expect(t, 10*time.Second, harness.Failed, j.Ranks[0])[0]
	assert.Contains(t, failure.Text, "missing 1, 2")
}

// TestShrinkAfterCrash kills a random rank, possibly the one that serves the store, and checks that
// the others recover with Shrink or, without the store, fail promptly.
func TestShrinkAfterCrash(t *testing.T) {
	h := newHosts(t, 2)
	random := testenv.Rand(t)
	plan := endless
	plan.Shrink = true

	for i := range 25 {
		victim := random.IntN(4)
		oddHost := h[i%2] // every other job spans both hosts
		j := harness.NewTestJob(t, fmt.Sprintf("%d, rank %d killed:", i, victim), plan, h[0], oddHost, h[0], oddHost)
		j.Port = harness.Port + i
		start(t, j)
		expect(t, 20*time.Second, harness.Stepped, j.Ranks...)

		// Kill the rank at a random point in a step.
		<-time.After(time.Duration(random.IntN(int(100 * time.Millisecond))))
		j.Ranks[victim].Kill()

		survivors := j.Except(victim)
		if victim == 0 {
			expectStoreLost(t, survivors)
			continue
		}
		for _, shrunk := range expect(t, 10*time.Second, harness.Shrunk, survivors...) {
			assert.Len(t, shrunk.Members, 3, j.Name)
		}
		j.Stop()
		expect(t, 10*time.Second, harness.Done, survivors...)
	}
}

// TestShrinkWithLongPeerTimeout kills a rank on another host than the store's, where only a refused ping shows
// that it has exited. Any wait that grows with the peer timeout makes the test hang.
func TestShrinkWithLongPeerTimeout(t *testing.T) {
	plan := endless
	plan.Shrink = true
	plan.PeerTimeout = 1000 * time.Hour
	j := harness.NewTestJob(t, "job", plan, newHosts(t, 3)...)
	start(t, j)
	expect(t, 20*time.Second, harness.Stepped, j.Ranks...)

	j.Ranks[2].Kill()
	expect(t, 5*time.Second, harness.Shrunk, j.Except(2)...)
}

// expectStoreLost waits for each rank to fail with an error that recommends a standalone store.
func expectStoreLost(t *testing.T, ranks []*harness.Rank) {
	t.Helper()
	for _, r := range ranks {
		_, err := r.WaitForFunc(withTimeout(t, 15*time.Second), func(e harness.Event) bool {
			return e.Kind == harness.Failed && strings.Contains(e.Text, "standalone store")
		})
		require.NoError(t, err)
	}
}
