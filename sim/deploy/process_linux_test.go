package deploy

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestProcessIsFoundDuringExec(t *testing.T) {
	const execsForever = `exec /bin/sh -c "$0" "$0"`
	entry := "JOB=" + t.TempDir()
	cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", execsForever, execsForever)
	cmd.Env = []string{entry}
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // it has been killed

	for range 100 {
		require.Equal(t, []int{cmd.Process.Pid}, processesWith(entry))
	}
}
