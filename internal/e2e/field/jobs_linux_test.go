package field

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/e2e/job"
	"github.com/ringo-ccl/ringo/internal/testhosts"
)

// TestStartedTwice: a script that names a fixed place to meet is started a second time. The first run goes on.
func TestStartedTwice(t *testing.T) {
	h := hosts(t, 1)[0]
	for name, env := range map[string]string{"directory": "RINGO_STORE=file://" + filepath.Join(t.TempDir(), "store"), "port": ""} {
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

// TestOnePortTwoJobs: two jobs get the same port on one machine, and the first one's last rank comes after the second
// job. Nobody adds up numbers of both.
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

// TestManyGroups: a program has groups one after the other, at the same time, and both, with nothing but the
// launcher's environment.
func TestManyGroups(t *testing.T) {
	h := hosts(t, 2)
	var jobs []*job.Job
	for i, p := range []job.Plan{{Groups: 5}, {Concurrent: 2}, {Groups: 3, Concurrent: 3}} {
		p.JoinTimeout = 10 * time.Second
		for k, layout := range [][]*testhosts.Host{{h[0], h[0], h[0]}, {h[0], h[1], h[0]}} {
			tcpJob := job.New("over a port", p, layout...)
			tcpJob.Port = job.Port + 10*i + k
			fileJob := job.New("over a directory", p, layout...)
			fileJob.Env = []string{"RINGO_STORE=file://" + filepath.Join(t.TempDir(), "store")}
			jobs = append(jobs, tcpJob, fileJob)
		}
	}
	start(t, jobs...)
	expectDone(t, 40*time.Second, jobs...)
}

// TestWrapper: between mpirun and the program stands a script, or a program that starts it and waits.
func TestWrapper(t *testing.T) {
	h := hosts(t, 1)[0]
	if out, err := exec.Command("mpirun", "--version").Output(); err != nil || !strings.Contains(string(out), "Open MPI") {
		t.Skip("needs mpirun of Open MPI")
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

// TestSeparateUsers: the ranks of one host are different users, or run in containers of one pod. They join, over TCP
// if they cannot share memory.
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

// TestMasterAddrAliases: rank 0 calls its own host localhost, and the others by its address.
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

// TestWrongMasterAddr: rank 0 runs on another host than the address says. It says so at once.
func TestWrongMasterAddr(t *testing.T) {
	h := hosts(t, 2)
	j := job.New("job", job.Plan{}, h...)
	j.Master = h[1].Addresses[0]
	start(t, j)
	e := expect(t, 10*time.Second, job.Failed, j.Ranks[0])[0]
	assert.Contains(t, e.Text, j.Master)
}
