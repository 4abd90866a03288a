package main

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestResumes runs the example with a replaced rank, with all ranks killed, and with a stop and a second launch.
func TestResumes(t *testing.T) {
	testenv.Long(t)
	command := []string{os.Args[0], "-steps", "250", "-batch", "32", "-checkpoint", "saved"}
	loss := func(output string) float64 { return numberAfter(t, output, "held-out loss:") }
	want := loss(launch(t, t.TempDir(), command))

	// Adam amplifies the rounding errors of float32. The loss is printed with three decimals.
	const tolerance = 0.0015

	// start returns two running ranks, and the output of the first.
	start := func(dir, store string, flags ...string) (ranks []*exec.Cmd, output *bufio.Scanner) {
		for rank := range 2 {
			ranks = append(ranks, rankCommand(t, dir, store, rank, 2, append(command, flags...)))
		}
		pipe, err := ranks[0].StdoutPipe()
		require.NoError(t, err)
		for _, rank := range ranks {
			require.NoError(t, rank.Start())
		}
		return ranks, bufio.NewScanner(pipe)
	}
	readUntil := func(output *bufio.Scanner, text string) string {
		for !strings.Contains(output.Text(), text) {
			require.True(t, output.Scan(), "no line has %q", text)
		}
		return output.Text()
	}

	t.Run("replaced rank", func(t *testing.T) {
		dir, store := t.TempDir(), t.TempDir()
		ranks, output := start(dir, store, "-kill")
		require.Error(t, ranks[1].Wait())

		text, err := rankCommand(t, dir, store, 1, 2, append(command, "-kill")).CombinedOutput()
		require.NoError(t, err, "%s", text)
		assert.Contains(t, readUntil(output, "step 250"), "ranks 2")
		assert.InDelta(t, want, loss(readUntil(output, "held-out")), tolerance)
		assert.NoError(t, ranks[0].Wait())
	})

	for signal, status := range map[syscall.Signal]int{syscall.SIGKILL: -1, syscall.SIGUSR1: ddp.StatusStopped} {
		t.Run(fmt.Sprint(signal), func(t *testing.T) {
			dir := t.TempDir()
			ranks, output := start(dir, t.TempDir())
			readUntil(output, "step 150")
			for _, rank := range ranks {
				require.NoError(t, rank.Process.Signal(signal))
			}
			for _, rank := range ranks {
				_ = rank.Wait() // the status says more
				require.Equal(t, status, rank.ProcessState.ExitCode())
			}

			resumed := launch(t, dir, command, command, command)
			assert.NotContains(t, resumed, "step  50")
			assert.InDelta(t, want, loss(resumed), tolerance)
		})
	}
}
