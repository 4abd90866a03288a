package field

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/job"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// TestFrozen stops one or two ranks, as a debugger or a paused VM would, including the rank that
// serves the store. All other ranks must identify a stopped rank.
func TestFrozen(t *testing.T) {
	h := hosts(t, 4)
	type freeze struct {
		*job.Job
		victims []int
	}
	var all []freeze
	for layout, where := range map[string][]*testhosts.Host{"separate hosts": h, "on one host": {h[0], h[0], h[0], h[0]}} {
		for _, victims := range [][]int{{0}, {1}, {0, 2}, {2, 3}} {
			j := job.New(fmt.Sprintf("%s, %v frozen:", layout, victims), endless, where...)
			j.Port = job.Port + len(all)
			start(t, j)
			all = append(all, freeze{j, victims})
		}
	}
	for _, f := range all {
		expect(t, 30*time.Second, job.Running, f.Ranks...)
	}
	for _, f := range all {
		for _, v := range f.victims {
			f.Ranks[v].Signal(syscall.SIGSTOP)
		}
	}
	frozen := time.Now()
	for _, f := range all {
		expectFailure(t, time.Until(frozen.Add(15*time.Second)), f.victims, f.Except(f.victims...)...)
	}
}

// TestResumedRankDoesNotWrite stops a rank during a collective and resumes it after its peer has
// timed out and reused its buffer. The resumed rank must not write to that buffer.
func TestResumedRankDoesNotWrite(t *testing.T) {
	h := hosts(t, 1)[0]
	var jobs []*job.Job
	for i := range 3 {
		j := job.New(fmt.Sprint("job", i), job.Plan{
			Steps:     job.Endless,
			Elements:  8_000_000,
			Shared:    true,
			OpTimeout: 2 * time.Second,
			Watch:     3 * time.Second,
		}, h, h)
		j.Port = job.Port + i
		jobs = append(jobs, j)
	}
	start(t, jobs...)
	for _, j := range jobs {
		expect(t, 30*time.Second, job.Running, j.Ranks...)
		j.Ranks[1].Signal(syscall.SIGSTOP)
	}
	for _, j := range jobs {
		expect(t, 20*time.Second, job.Watching, j.Ranks[0])
		j.Ranks[1].Signal(syscall.SIGCONT)
	}
	for _, j := range jobs {
		_, err := j.Ranks[0].Wait(t.Context())
		require.NoError(t, err)
		for _, e := range j.Ranks[0].Events() {
			assert.NotEqual(t, job.Overwritten, e.Kind, e.Text)
		}
	}
}

// TestStraggler checks that waiting ranks log the straggler well before the operation times out.
func TestStraggler(t *testing.T) {
	h := hosts(t, 1)[0]
	j := job.New("job", job.Plan{}, h, h, h)
	t.Cleanup(func() { logOnFailure(t, j) })
	require.NoError(t, j.Start(0, 2))
	require.NoError(t, j.StartWithPlan(1, job.Plan{Delay: time.Hour}))
	expect(t, 20*time.Second, job.Running, j.Ranks...)
	late, ctx := regexp.MustCompile(`(rank|late|missing|wait)[^0-9]*\b1\b`), deadline(t, 35*time.Second)
	for _, r := range j.Except(1) {
		running := false
		_, err := r.Process.WaitForLine(ctx, func(line string) bool {
			running = running || strings.Contains(line, `"event":"running"`)
			return running && late.MatchString(line)
		})
		assert.NoError(t, err, "no warning about rank 1")
	}
}

// TestRejoinWithoutFailedRank checks that the survivors of a crash can close their group and join a
// smaller one.
func TestRejoinWithoutFailedRank(t *testing.T) {
	h := hosts(t, 1)[0]
	var jobs []*job.Job
	for i := range 5 {
		for _, store := range []string{
			fmt.Sprint("tcp://127.0.0.1:", job.Port+i),
			"file://" + filepath.Join(t.TempDir(), "store"),
		} {
			j := job.New(store, job.Plan{Rejoin: true, JoinTimeout: 8 * time.Second}, h, h, h)
			j.Env = []string{"RINGO_STORE=" + store}
			t.Cleanup(func() { logOnFailure(t, j) })
			dying := j.Plan
			dying.Crash = true
			require.NoError(t, j.Start(0, 2))
			require.NoError(t, j.StartWithPlan(1, dying))
			jobs = append(jobs, j)
		}
	}
	for _, j := range jobs {
		expect(t, 30*time.Second, job.Done, j.Except(1)...)
	}
}

// TestRestartDuringJoin checks that a rank that is killed while waiting in Join can be restarted.
func TestRestartDuringJoin(t *testing.T) {
	h := hosts(t, 3)
	for i, after := range []time.Duration{0, 50 * time.Millisecond, 500 * time.Millisecond} {
		for victim := range 3 {
			j := job.New(fmt.Sprintf("rank %d, killed after %v:", victim, after), job.Plan{JoinTimeout: 20 * time.Second}, h...)
			j.Port = job.Port + 3*i + victim
			t.Cleanup(func() { logOnFailure(t, j) })
			other, last := (victim+1)%3, (victim+2)%3
			require.NoError(t, j.Start(victim, other))
			expect(t, 20*time.Second, job.Joining, j.Ranks[victim], j.Ranks[other])
			<-time.After(after) // vary the stage of Join at which the rank dies
			j.Ranks[victim].Signal(syscall.SIGKILL)
			_, err := j.Ranks[victim].Wait(t.Context())
			require.NoError(t, err)
			require.NoError(t, j.Start(victim, last))
			expectDone(t, 20*time.Second, j)
		}
	}
}

// TestCrashDuringJoin checks that the error identifies a rank that died during Join and was not
// restarted.
func TestCrashDuringJoin(t *testing.T) {
	h := hosts(t, 2)
	j := job.New("job", job.Plan{JoinTimeout: 6 * time.Second, PeerTimeout: 2 * time.Second}, h[0], h[1], h[0])
	t.Cleanup(func() { logOnFailure(t, j) })
	require.NoError(t, j.Start(0, 1))
	expect(t, 20*time.Second, job.Joining, j.Ranks[:2]...)
	<-time.After(time.Second) // let both ranks reach the rendezvous
	j.Ranks[1].Signal(syscall.SIGKILL)
	e := expect(t, 10*time.Second, job.Failed, j.Ranks[0])[0]
	assert.Contains(t, e.Text, "missing 1, 2")
}

// TestShrinkAfterCrash kills a random rank, possibly the one that serves the store, and checks that
// the others recover with Shrink or, without the store, fail promptly.
func TestShrinkAfterCrash(t *testing.T) {
	h, rnd := hosts(t, 2), testenv.Rand(t)
	for i := range 25 {
		victim := rnd.IntN(4)
		j := job.New(fmt.Sprintf("%d, rank %d killed:", i, victim), endless, h[0], h[i%2], h[0], h[i%2])
		j.Port, j.Shrink = job.Port+i, true
		start(t, j)
		expect(t, 20*time.Second, job.Running, j.Ranks...)
		// Kill the rank at a random point in a step.
		<-time.After(time.Duration(rnd.IntN(int(100 * time.Millisecond))))
		j.Ranks[victim].Signal(syscall.SIGKILL)
		if victim == 0 {
			for _, r := range j.Except(0) {
				_, err := r.WaitForFunc(deadline(t, 15*time.Second), func(e job.Event) bool {
					return e.Kind == job.Failed && strings.Contains(e.Text, "standalone store")
				})
				require.NoError(t, err)
			}
			continue
		}
		for _, e := range expect(t, 10*time.Second, job.Shrunk, j.Except(victim)...) {
			assert.Equal(t, 3, e.Ranks, j.Name)
		}
		j.Stop()
		expect(t, 10*time.Second, job.Done, j.Except(victim)...)
	}
}
