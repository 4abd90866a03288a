package ranks

import (
	"errors"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/notify"
)

func TestRepeatedSignalCountsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Supervisor{Remote: noRemote{}, SignalGrace: time.Hour}
		c.handleSignal(syscall.SIGTERM)

		<-time.After(time.Second)
		c.handleSignal(syscall.SIGTERM)
		assert.Equal(t, terminating, c.state)

		<-time.After(time.Nanosecond)
		c.handleSignal(syscall.SIGTERM)
		assert.Equal(t, killed, c.state)
	})
}

// sleepers returns a Supervisor of two ranks that only a signal ends, and the messages of its OnStop.
func sleepers() (*Supervisor, *[]string) {
	var messages []string
	return &Supervisor{
		Ranks:   2,
		Command: func(int) (*exec.Cmd, error) { return exec.Command("sleep", "600"), nil },
		OnStop:  func(message string) { messages = append(messages, message) },
	}, &messages
}

func TestReasonAfterFailedStart(t *testing.T) {
	c, messages := sleepers()
	sleep := c.Command
	c.Command = func(rank int) (*exec.Cmd, error) {
		if rank == 1 {
			return nil, errors.New("no such program")
		}
		return sleep(rank)
	}

	_, err := c.Run(t.Context(), nil)
	assert.Error(t, err)
	assert.Equal(t, []string{"sent signal 9 (killed) to rank 0: another rank cannot be started"}, *messages)
}

func TestRanksThatNeverStartHaveFailed(t *testing.T) {
	c, _ := sleepers()
	signals := make(chan os.Signal, 1)
	signals <- syscall.SIGTERM

	outcomes, err := c.Run(t.Context(), signals)
	require.NoError(t, err)
	assert.True(t, outcomes[1].Failed())
	assert.Equal(t, 128+int(syscall.SIGTERM), outcomes[1].ExitCode())
}

func TestRanksDoNotInheritNotifyFile(t *testing.T) {
	t.Setenv(notify.Variable, "of-another-job")
	c, _ := sleepers()
	c.Command = func(int) (*exec.Cmd, error) { return exec.Command("sh", "-c", `[ -z "$RINGO_NOTIFY_FILE" ]`), nil }

	outcomes, err := c.Run(t.Context(), nil)
	require.NoError(t, err)
	assert.False(t, outcomes[0].Failed())
}

// A finishedSpare has got ErrFinished from Join, and keeps running.
type finishedSpare struct{ Process }

func (finishedSpare) Part() notify.State  { return notify.State{Finished: true} }
func (finishedSpare) Stop(syscall.Signal) {}

func TestFinishedSpareGetsGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Supervisor{Ranks: 2, Spares: 1, FailureGrace: time.Minute}
		c.processes = []*supervised{nil, {Process: finishedSpare{}, extra: true}}
		start := time.Now()
		for c.finishIfOver(); c.state == finishing; c.handleDeadline() {
			<-time.After(time.Until(c.deadline))
		}
		assert.Equal(t, terminating, c.state)
		assert.Equal(t, time.Minute, time.Since(start))
	})
}
