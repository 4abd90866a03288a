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

// launchRanks starts two ranks, each wrapped in timeout(1) and a shell, and returns their common
// store address and job ID.
func launchRanks(t *testing.T, launcher ...string) string {
	t.Helper()
	wrapped := []string{"timeout", "60", "sh", "-c", `"$0" -test.run '^TestHelperRank$'; exit $?`, os.Args[0]}
	cmd := exec.Command(launcher[0], append(launcher[1:], wrapped...)...)
	for _, name := range []string{"PATH", "HOME"} { // do not inherit launcher variables
		cmd.Env = append(cmd.Env, name+"="+os.Getenv(name))
	}
	cmd.Env = append(cmd.Env, "LAUNCHER_TEST_RANK=1")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	output := map[string]string{}
	for line := range strings.Lines(string(out)) {
		if rank, rest, ok := strings.Cut(line, ", "); ok {
			output[rank] = strings.TrimSpace(rest)
		}
	}
	require.Contains(t, output, "rank 0 of 2", "%s", out)
	assert.Equal(t, output["rank 0 of 2"], output["rank 1 of 2"])
	assert.Contains(t, output["rank 0 of 2"], "found true, error <nil>, store file:///")
	assert.NotRegexp(t, "job $", output["rank 0 of 2"])
	return output["rank 0 of 2"]
}

// The job ID and store address must be the same within a run, despite wrapper processes, and differ
// between runs.
func TestJobOfRealLaunchers(t *testing.T) {
	for _, launcher := range [][]string{
		{"mpirun.openmpi", "--allow-run-as-root", "--oversubscribe", "-np", "2"},
		{"mpiexec.hydra", "-np", "2"},
	} {
		t.Run(launcher[0], func(t *testing.T) {
			testenv.Need(t, launcher[0], func() error {
				_, err := exec.LookPath(launcher[0])
				return err
			})
			assert.NotEqual(t, launchRanks(t, launcher...), launchRanks(t, launcher...), "two runs have the same job ID and store")
		})
	}
}

// daemonOf must skip wrappers that inherit the rank variable.
func TestDaemonOf(t *testing.T) {
	self, err := hostinfo.ReadProcess("self")
	require.NoError(t, err)
	want := fmt.Sprintf("%s %d started at %s", self.Name, os.Getpid(), self.Start)
	cmd := exec.Command("timeout", "60", "sh", "-c", `"$0" -test.run '^TestHelperRank$'; exit $?`, os.Args[0])
	cmd.Env = append(os.Environ(), "LAUNCHER_TEST_RANK=1", "PMI_RANK=0", "PMI_SIZE=2", "MPI_LOCALRANKID=0", "MPI_LOCALNRANKS=2")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err)
	assert.Contains(t, string(out), "job mpich "+want)

	_, err = hostinfo.ReadProcess("1073741824")
	assert.True(t, errors.Is(err, os.ErrNotExist), "%v", err)
}
