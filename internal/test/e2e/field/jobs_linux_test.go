package field

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// TestStartedTwice checks that a running job is unaffected by a second launch with the same
// rendezvous address.
func TestStartedTwice(t *testing.T) {
	h := newHosts(t, 1)[0]
	stores := map[string]string{"directory": fileStore(t), "port": ""}
	for name, store := range stores {
		first := harness.NewTestJob(t, name+", first run", endless, h, h)
		first.Store = store
		start(t, first)
		expect(t, 20*time.Second, harness.Stepped, first.Ranks...)

		impatient := harness.Plan{JoinTimeout: 2 * time.Second}
		second := harness.NewTestJob(t, name+", second run", impatient, h, h)
		second.Store = store
		start(t, second)

		stray := harness.NewTestJob(t, name+", stray rank", impatient, h, h)
		stray.Store = store
		require.NoError(t, stray.Start(1))

		expectExit(t, second.Ranks...)
		expectExit(t, stray.Ranks[1])
		first.Stop()
		expectDone(t, 10*time.Second, first)
	}
}

// TestOnePortTwoJobs starts a second job on the same port while the first is waiting for its last
// rank. The ranks of the two jobs must not mix.
func TestOnePortTwoJobs(t *testing.T) {
	h := newHosts(t, 1)[0]
	first := harness.NewTestJob(t, "first job", harness.Plan{JoinTimeout: testenv.TimeLimit(12 * time.Second)}, h, h, h)
	first.RunID = "a"
	require.NoError(t, first.Start(0, 1))
	ownsPort := func() bool {
		return h.Run("", "sh", "-c", fmt.Sprintf("ss --no-header --listening --tcp sport = :%d | grep -q .", harness.Port)) == nil
	}
	require.Eventually(t, ownsPort, testenv.HangTimeout, 50*time.Millisecond)

	second := harness.NewTestJob(t, "second job", harness.Plan{JoinTimeout: 3 * time.Second, Salt: 1}, h, h, h)
	second.RunID = "b"
	start(t, second)
	expectExit(t, second.Ranks...)
	for _, r := range second.Ranks {
		assert.Empty(t, r.Events(harness.WrongResult), r.Name)
	}

	require.NoError(t, first.Start(2))
	expectDone(t, 15*time.Second, first)
}

// TestManyGroups creates sequential and concurrent groups configured only by the environment.
func TestManyGroups(t *testing.T) {
	h := newHosts(t, 2)
	plans := []harness.Plan{{Rounds: 5}, {GroupsPerRound: 2}, {Rounds: 3, GroupsPerRound: 3}}
	layouts := [][]*testhosts.Host{{h[0], h[0], h[0]}, {h[0], h[1], h[0]}}

	var jobs []*harness.Job
	for _, plan := range plans {
		plan.JoinTimeout = testenv.TimeLimit(10 * time.Second)
		for _, layout := range layouts {
			tcpJob := harness.NewTestJob(t, "TCP store", plan, layout...)
			tcpJob.Port = harness.Port + len(jobs)
			fileJob := harness.NewTestJob(t, "file store", plan, layout...)
			fileJob.Store = fileStore(t)
			jobs = append(jobs, tcpJob, fileJob)
		}
	}

	start(t, jobs...)
	expectDone(t, 40*time.Second, jobs...)
}

// TestWrapper runs the ranks under mpirun through a wrapper script or process.
func TestWrapper(t *testing.T) {
	h := newHosts(t, 1)[0]
	version, err := exec.Command("mpirun", "--version").Output()
	if err != nil || !strings.Contains(string(version), "Open MPI") {
		testenv.Missing(t, "mpirun", "Open MPI's mpirun is not in PATH")
	}

	mpirun := []string{"mpirun", "--allow-run-as-root", "--oversubscribe", "-np", "2"}
	wrappers := map[string][]string{
		"script":  {"sh", "-c", `export OMP_NUM_THREADS=1; "$@"; exit $?`, "sh"},
		"timeout": {"timeout", fmt.Sprint(testenv.TimeLimit(30 * time.Second).Seconds())},
	}
	for name, wrapper := range wrappers {
		j := harness.NewTestJob(t, name, harness.Plan{JoinTimeout: testenv.TimeLimit(8 * time.Second)}, h)
		j.Variables = harness.NoVariables
		j.Wrapper = slices.Concat(mpirun, wrapper)
		start(t, j)

		launcher := j.Ranks[0]
		harness.RequireSuccess(t, launcher)
		assert.Len(t, launcher.Events(harness.Done), 2, name)
	}
}

// TestSeparateUsers runs the ranks of one host as different users or in separate containers. They
// must fall back to TCP if they cannot share memory.
func TestSeparateUsers(t *testing.T) {
	h := newHosts(t, 1)[0]
	wrappers := map[string][]string{
		"users":      {"sh", "-c", `exec setpriv --reuid $((2000 + RANK)) --regid $((2000 + RANK)) --clear-groups "$@"`, "sh"},
		"containers": {"unshare", "--mount", "--ipc", "--pid", "--fork", "--mount-proc", "--kill-child"},
	}
	for name, wrapper := range wrappers {
		j := harness.NewTestJob(t, name, harness.Plan{JoinTimeout: testenv.TimeLimit(10 * time.Second)}, h, h)
		j.Wrapper = wrapper
		if name == "users" {
			j.Env = []string{"RINGO_INSECURE=true"}
		}
		start(t, j)

		expectDone(t, 15*time.Second, j)
		if name == "users" {
			assert.Contains(t, j.Ranks[0].Output(), "run all ranks as one user")
		}
	}
}

// TestMasterAddrAliases sets MASTER_ADDR to localhost on rank 0 and to its IP address elsewhere.
func TestMasterAddrAliases(t *testing.T) {
	h := newHosts(t, 2)
	j := harness.NewTestJob(t, "job", harness.Plan{JoinTimeout: testenv.TimeLimit(10 * time.Second)}, h...)

	j.Master = "localhost"
	require.NoError(t, j.Start(0))
	j.Master = h[0].Addresses[0]
	require.NoError(t, j.Start(1))

	expectDone(t, 20*time.Second, j)
}

// TestWrongMasterAddr checks that rank 0 fails promptly if MASTER_ADDR refers to another host.
func TestWrongMasterAddr(t *testing.T) {
	h := newHosts(t, 2)
	j := harness.NewTestJob(t, "job", harness.Plan{}, h...)
	j.Master = h[1].Addresses[0]
	start(t, j)

	failure := expect(t, 10*time.Second, harness.Failed, j.Ranks[0])[0]
	assert.Contains(t, failure.Text, j.Master)
}
