package launcher

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestHelperRank runs as a child process of other tests and prints the detected settings.
func TestHelperRank(t *testing.T) {
	if os.Getenv("LAUNCHER_TEST_RANK") == "" {
		t.Skip("helper process for other tests")
	}
	l, found, err := FromEnv(os.Getenv)
	fmt.Printf("rank %d of %d, found %v, error %v, store %s, job %s\n", l.Rank, l.WorldSize, found, err, l.Store, l.Job)
}

// wrappedRank returns a command line that runs TestHelperRank inside timeout(1) and a shell. The final
// exit keeps the shell from replacing itself with the test.
func wrappedRank() []string {
	return []string{"timeout", "60", "sh", "-c", `"$0" -test.run '^TestHelperRank$'; exit $?`, os.Args[0]}
}

// launchRanks starts two wrapped ranks and returns their common store address and job ID.
func launchRanks(t *testing.T, launcher ...string) string {
	t.Helper()
	cmd := exec.Command(launcher[0], append(launcher[1:], wrappedRank()...)...)
	for _, name := range []string{"PATH", "HOME"} { // do not inherit launcher variables
		cmd.Env = append(cmd.Env, name+"="+os.Getenv(name))
	}
	cmd.Env = append(cmd.Env, "LAUNCHER_TEST_RANK=1")

	// Keep stdin open. MPICH's mpiexec gets SIGPIPE if it forwards EOF after the ranks have exited.
	_, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)

	settings := map[string]string{} // by "rank R of N"
	for line := range strings.Lines(string(out)) {
		if rank, rest, ok := strings.Cut(line, ", "); ok {
			settings[rank] = strings.TrimSpace(rest)
		}
	}

	require.Contains(t, settings, "rank 0 of 2", "%s", out)
	first := settings["rank 0 of 2"]
	assert.Equal(t, first, settings["rank 1 of 2"])
	assert.Contains(t, first, "found true, error <nil>, store file:///")
	assert.NotRegexp(t, "job $", first)
	return first
}

// The job ID and store address must be the same within a run, despite wrapper processes, and differ
// between runs.
func TestJobOfRealLaunchers(t *testing.T) {
	testenv.Long(t)
	for _, launcher := range [][]string{
		{"mpirun.openmpi", "--allow-run-as-root", "--oversubscribe", "-np", "2"},
		{"mpiexec.hydra", "-np", "2"},
	} {
		t.Run(launcher[0], func(t *testing.T) {
			testenv.Need(t, launcher[0], func() error {
				_, err := exec.LookPath(launcher[0])
				return err
			})

			first := launchRanks(t, launcher...)
			second := launchRanks(t, launcher...)
			assert.NotEqual(t, first, second, "two runs have the same job ID and store")
		})
	}
}

// daemonOf must skip wrappers that inherit the rank variable.
func TestDaemonOf(t *testing.T) {
	self, err := hostinfo.ReadProcess("self")
	require.NoError(t, err)
	want := fmt.Sprintf("%s %d started at %s", self.Name, os.Getpid(), self.Start)

	// This process is the nearest ancestor without PMI_RANK, so it counts as the daemon.
	args := wrappedRank()
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append(os.Environ(), "LAUNCHER_TEST_RANK=1", "PMI_RANK=0", "PMI_SIZE=2", "MPI_LOCALRANKID=0", "MPI_LOCALNRANKS=2")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err)
	assert.Contains(t, string(out), "job mpich "+want)

	const impossiblePID = "1073741824"
	_, err = hostinfo.ReadProcess(impossiblePID)
	assert.True(t, errors.Is(err, os.ErrNotExist), "%v", err)
}
