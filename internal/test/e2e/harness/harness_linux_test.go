package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

func TestMain(m *testing.M) { os.Exit(Main(m.Run, Train)) }

// localJob returns a job that needs neither root nor a port.
func localJob(t *testing.T, plan Plan, ranks int) *Job {
	hosts := slices.Repeat([]*testhosts.Host{testhosts.Local}, ranks)
	j := NewTestJob(t, "harness", plan, hosts...)
	j.Variables = RingoVariables
	j.Store = "file://" + filepath.Join(t.TempDir(), "store")
	j.Env = []string{"RINGO_DUMP_DIR=none"}
	return j
}

func waitFor(t *testing.T, r *Rank, kind Kind) Event {
	t.Helper()
	e, err := r.WaitFor(t.Context(), kind)
	require.NoError(t, err)
	return e
}

// TestForeignRankIsNoticed guards against a workload whose verification accepts anything.
func TestForeignRankIsNoticed(t *testing.T) {
	j := localJob(t, Plan{}, 2)
	require.NoError(t, j.Start(0))
	require.NoError(t, j.StartWith(1, Override{Plan: Plan{Salt: 1}}))

	waitFor(t, j.Ranks[0], WrongResult)
	waitFor(t, j.Ranks[0], GaveUp)
}

// TestCommandsDoNotBlockInKernel checks that a worker cannot wait for a command in a system call; see pollableStdin.
func TestCommandsDoNotBlockInKernel(t *testing.T) {
	j := localJob(t, Plan{Steps: Endless, Pause: time.Millisecond}, 2)
	require.NoError(t, j.StartAll())
	worker := j.Ranks[0]
	waitFor(t, worker, Stepped)

	info, err := os.ReadFile(fmt.Sprintf("/proc/%d/fdinfo/0", worker.PID()))
	require.NoError(t, err)
	var position, flags int
	_, err = fmt.Sscanf(string(info), "pos: %d\nflags: %o", &position, &flags)
	require.NoError(t, err)
	assert.NotZero(t, flags&syscall.O_NONBLOCK, "stdin is blocking")

	// The worker must still wait for commands, instead of giving up when there is none.
	j.Stop()
	RequireSuccess(t, j.Ranks...)
}

// TestEventsOfRecovery follows a job through the loss and the replacement of a rank.
func TestEventsOfRecovery(t *testing.T) {
	plan := Plan{
		Steps:  Endless,
		Pause:  time.Millisecond,
		Shrink: true,
		Agree:  true,
		Grow:   true,
	}
	j := localJob(t, plan, 3)
	require.NoError(t, j.StartAll())
	survivor := j.Ranks[0]
	victim := j.Ranks[2]
	waitFor(t, survivor, Stepped)

	victim.Leave()
	RequireSuccess(t, victim)
	assert.Equal(t, victim.Number, waitFor(t, survivor, Failed).FailedRank)
	assert.Equal(t, ^uint64(0b011), waitFor(t, survivor, Agreed).Flags, "each survivor clears its bit")
	assert.Len(t, waitFor(t, survivor, Shrunk).Members, 2)

	require.NoError(t, j.Start(victim.Number))
	replacement := waitFor(t, j.Ranks[victim.Number], Joined)
	assert.Contains(t, waitFor(t, survivor, Grown).Members, replacement.ID)

	j.Stop()
	RequireSuccess(t, j.Ranks...)
}
