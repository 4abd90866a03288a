package field

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/job"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// TestStartedTwice checks that a running job is unaffected by a second launch with the same
// rendezvous address.
func TestStartedTwice(t *testing.T) {
	h := hosts(t, 1)[0]
	for name, env := range map[string]string{
		"directory": "RINGO_STORE=file://" + filepath.Join(t.TempDir(), "store"),
		"port":      "",
	} {
		first := job.New(name+", first run", endless, h, h)
		first.Env = []string{env}
		start(t, first)
		expect(t, 20*time.Second, job.Running, first.Ranks...)

		second := job.New(name+", second run", job.Plan{JoinTimeout: 2 * time.Second}, h, h)
		second.Env = first.Env
		stray := job.New(name+", stray rank", second.Plan, h, h)
		stray.Env = first.Env
		start(t, second)
		require.NoError(t, stray.Start(1))
		for _, r := range append(second.Ranks, stray.Ranks[1]) {
			_, err := r.Wait(t.Context())
			require.NoError(t, err)
		}
		first.Stop()
		expectDone(t, 10*time.Second, first)
	}
}

// TestOnePortTwoJobs starts a second job on the same port while the first is waiting for its last
// rank. The ranks of the two jobs must not mix.
func TestOnePortTwoJobs(t *testing.T) {
	h := hosts(t, 1)[0]
	a := job.New("first job", job.Plan{JoinTimeout: 12 * time.Second}, h, h, h)
	a.ID = "a"
	t.Cleanup(func() { logOnFailure(t, a) })
	require.NoError(t, a.Start(0, 1))
	b := job.New("second job", job.Plan{JoinTimeout: 3 * time.Second, Factor: 100}, h, h, h)
	b.ID = "b"
	start(t, b)
	for _, r := range b.Ranks {
		_, err := r.Wait(t.Context())
		require.NoError(t, err)
		for _, e := range r.Events() {
			assert.NotEqual(t, job.WrongResult, e.Kind, "%s: %s", r.Name, e.Text)
		}
	}
	require.NoError(t, a.Start(2))
	expectDone(t, 15*time.Second, a)
}

// TestManyGroups creates sequential and concurrent groups configured only by the environment.
func TestManyGroups(t *testing.T) {
	h := hosts(t, 2)
	var jobs []*job.Job
	for i, p := range []job.Plan{{Groups: 5}, {Concurrent: 2}, {Groups: 3, Concurrent: 3}} {
		p.JoinTimeout = 10 * time.Second
		for k, layout := range [][]*testhosts.Host{{h[0], h[0], h[0]}, {h[0], h[1], h[0]}} {
			tcpJob := job.New("TCP store", p, layout...)
			tcpJob.Port = job.Port + 10*i + k
			fileJob := job.New("file store", p, layout...)
			fileJob.Env = []string{"RINGO_STORE=file://" + filepath.Join(t.TempDir(), "store")}
			jobs = append(jobs, tcpJob, fileJob)
		}
	}
	start(t, jobs...)
	expectDone(t, 40*time.Second, jobs...)
}

// TestWrapper runs the ranks under mpirun through a wrapper script or process.
func TestWrapper(t *testing.T) {
	h := hosts(t, 1)[0]
	if out, err := exec.Command("mpirun", "--version").Output(); err != nil || !strings.Contains(string(out), "Open MPI") {
		t.Skip("requires Open MPI's mpirun")
	}
	for name, wrapper := range map[string][]string{
		"script":  {"sh", "-c", `export OMP_NUM_THREADS=1; "$@"; exit $?`, "sh"},
		"timeout": {"timeout", "30"},
	} {
		j := job.New(name, job.Plan{JoinTimeout: 8 * time.Second}, h)
		j.NoLauncherEnv = true
		j.Wrapper = append([]string{"mpirun", "--allow-run-as-root", "--oversubscribe", "-np", "2"}, wrapper...)
		start(t, j)
		status, err := j.Ranks[0].Wait(t.Context())
		require.NoError(t, err)
		assert.Zero(t, status, name)
		ended := 0
		for _, e := range j.Ranks[0].Events() {
			if e.Kind == job.Done {
				ended++
			}
		}
		assert.Equal(t, 2, ended, name)
	}
}

// TestSeparateUsers runs the ranks of one host as different users or in separate containers. They
// must fall back to TCP if they cannot share memory.
func TestSeparateUsers(t *testing.T) {
	h := hosts(t, 1)[0]
	for name, wrapper := range map[string][]string{
		"users":      {"sh", "-c", `exec setpriv --reuid $((2000 + RANK)) --regid $((2000 + RANK)) --clear-groups "$@"`, "sh"},
		"containers": {"unshare", "--mount", "--ipc", "--pid", "--fork", "--mount-proc", "--kill-child"},
	} {
		j := job.New(name, job.Plan{JoinTimeout: 10 * time.Second}, h, h)
		j.Wrapper = wrapper
		start(t, j)
		expectDone(t, 15*time.Second, j)
		if name == "users" {
			output, _ := j.Ranks[0].Lines()
			assert.Contains(t, strings.Join(output, "\n"), "run all ranks as one user")
		}
	}
}

// TestMasterAddrAliases sets MASTER_ADDR to localhost on rank 0 and to its IP address elsewhere.
func TestMasterAddrAliases(t *testing.T) {
	h := hosts(t, 2)
	j := job.New("job", job.Plan{JoinTimeout: 10 * time.Second}, h...)
	t.Cleanup(func() { logOnFailure(t, j) })
	j.Master = "localhost"
	require.NoError(t, j.Start(0))
	j.Master = h[0].Addresses[0]
	require.NoError(t, j.Start(1))
	expectDone(t, 20*time.Second, j)
}

// TestWrongMasterAddr checks that rank 0 fails promptly if MASTER_ADDR refers to another host.
func TestWrongMasterAddr(t *testing.T) {
	h := hosts(t, 2)
	j := job.New("job", job.Plan{}, h...)
	j.Master = h[1].Addresses[0]
	start(t, j)
	e := expect(t, 10*time.Second, job.Failed, j.Ranks[0])[0]
	assert.Contains(t, e.Text, j.Master)
}
