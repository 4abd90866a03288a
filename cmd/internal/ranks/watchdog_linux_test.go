package ranks

import (
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestMain(m *testing.M) {
	if !RunWatchdog() {
		m.Run()
	}
}

// linesOfStart returns what Start sends to a watchdog, and its error.
func linesOfStart(t *testing.T, cmd *exec.Cmd) ([]string, error) {
	from, to, err := os.Pipe()
	require.NoError(t, err)
	defer from.Close()

	startErr := (&Watchdog{to: to}).Start(cmd)
	to.Close()
	sent, err := io.ReadAll(from)
	require.NoError(t, err)
	return strings.Fields(string(sent)), startErr
}

func TestStartReplacesMarkWithGroup(t *testing.T) {
	var mark strings.Builder
	cmd := exec.CommandContext(t.Context(), "printenv", strings.TrimSuffix(markPrefix, "="))
	cmd.Stdout = &mark

	lines, err := linesOfStart(t, cmd)
	require.NoError(t, err)
	require.NoError(t, cmd.Wait(), "the child has no mark")

	entry := markPrefix + strings.TrimSpace(mark.String())
	assert.Equal(t, []string{"+" + entry, "+" + strconv.Itoa(cmd.Process.Pid), "-" + entry}, lines)
}

// The announcement comes before the start, so it is sent even if that fails.
func TestFailedStartWithdrawsMark(t *testing.T) {
	lines, err := linesOfStart(t, exec.CommandContext(t.Context(), "/dev/null"))
	require.Error(t, err)
	require.Len(t, lines, 2)
	assert.Equal(t, "+"+strings.TrimPrefix(lines[1], "-"), lines[0])
}

func TestProcessesSince(t *testing.T) {
	start, err := startTime(os.Getpid())
	require.NoError(t, err)
	assert.Contains(t, processesSince(start), os.Getpid())
	assert.NotContains(t, processesSince(start+1), os.Getpid())
}

// TestWatchdogKillsStartingRank closes the watchdog between the two steps of Start, as the death of the launcher does.
func TestWatchdogKillsStartingRank(t *testing.T) {
	w, err := StartWatchdog()
	require.NoError(t, err)

	// The first process has a mark too, but the watchdog is no longer responsible for it.
	bystander := exec.CommandContext(t.Context(), "sleep", "1000")
	bystander.SysProcAttr = SysProcAttr()
	require.NoError(t, w.Start(bystander))
	w.Remove(bystander.Process.Pid)

	// The second exits, as it would by Pdeathsig. Only its child then holds the pipe open.
	output, childEnd, err := os.Pipe()
	require.NoError(t, err)
	defer output.Close()
	rank := exec.CommandContext(t.Context(), "sh", "-c", "while :; do sleep 1; done &")
	rank.SysProcAttr = SysProcAttr()
	rank.Stdout = childEnd
	w.announce(rank)
	require.NoError(t, rank.Run())
	childEnd.Close()

	require.NoError(t, w.Close())
	require.NoError(t, output.SetReadDeadline(time.Now().Add(testenv.TimeLimit(5*time.Second))))
	if _, err := io.ReadAll(output); err != nil {
		_ = syscall.Kill(-rank.Process.Pid, syscall.SIGKILL)
		t.Errorf("the child of the rank is still running: %v", err)
	}

	require.NoError(t, bystander.Process.Signal(syscall.SIGTERM))
	assert.EqualError(t, bystander.Wait(), "signal: terminated")
}
