package torchrun

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// stepTime is long enough for the survivor's agent to restart it before it notices the failure. That
// agent does not count the restart.
const stepTime = 5 * time.Second

// A plan tells the workers which of them is killed, once.
type plan struct {
	Victim int
	Marker string // a directory that the victim creates, so that it knows after its restart
}

// A result is what a worker reports after its last step.
type result struct {
	Sum          int64
	RestartCount string // only for the log
}

func TestMain(m *testing.M) { os.Exit(harness.Main(m.Run, doubleTwice)) }

// doubleTwice is the workload. With two ranks, each step doubles the value, from 1 to 4.
func doubleTwice(ctx context.Context, w *harness.Worker, p plan) error {
	g, err := w.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}

	x := []int64{1}
	for range 2 {
		if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
			return err
		}
		if g.Rank() == p.Victim {
			crashSoonOnce(p.Marker)
		}
		<-time.After(stepTime)
	}

	if err := w.Report(result{Sum: x[0], RestartCount: os.Getenv("TORCHELASTIC_RESTART_COUNT")}); err != nil {
		return err
	}
	return g.Close()
}

// crashSoonOnce kills this process early in the current step, unless marker exists.
func crashSoonOnce(marker string) {
	if err := os.Mkdir(marker, 0o755); err == nil {
		time.AfterFunc(stepTime/10, harness.Crash)
	}
}

func TestKilledWorker(t *testing.T) {
	testenv.Long(t)
	testenv.Need(t, "torchrun", func() error {
		_, err := exec.LookPath("torchrun")
		return err
	})

	t.Run("rank 0", func(t *testing.T) { runAgents(t, 0, "") })
	t.Run("rank 1", func(t *testing.T) { runAgents(t, 1, "") })
	t.Run("standalone store", func(t *testing.T) { // retains the keys of the first attempt
		t.Setenv("RINGO_TOKEN", harness.Token) // the agents inherit it
		server, err := rendezvous.Serve(t.Context(), "127.0.0.1:0", rendezvous.ServerConfig{AnyJob: true, Token: []byte(harness.Token)})
		require.NoError(t, err)
		defer server.Close()
		runAgents(t, 1, "ringo://"+server.Addr())
	})
}

// runAgents runs two agents with one worker each, and checks that both complete although the victim is
// killed. If store is empty, the workers use the embedded one.
func runAgents(t *testing.T, victim int, store string) {
	dir := t.TempDir()
	p := plan{Victim: victim, Marker: filepath.Join(dir, "killed")}
	agents := harness.NewTestJob(t, "torchrun", p, testhosts.Local, testhosts.Local)
	agents.Variables = harness.NoVariables
	agents.Store = store
	agents.InheritEnv = true
	agents.Env = []string{"TMPDIR=" + dir}
	agents.Wrapper = []string{
		"torchrun", "--nnodes=2", "--nproc-per-node=1", "--max-restarts=1",
		"--rdzv-backend=c10d", "--rdzv-endpoint=" + freeAddress(t), "--rdzv-id=run17",
		"--local-addr=127.0.0.1", "--no-python",
	}
	require.NoError(t, agents.StartAll())
	defer terminate(agents)

	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	for _, agent := range agents.Ranks {
		status, err := agent.Wait(ctx)
		t.Log(agent.Output())
		require.NoError(t, err)
		assert.Zero(t, status, agent.Name)

		results := harness.Reports[result](t, agent.Output())
		require.NotEmpty(t, results, agent.Name)
		assert.EqualValues(t, 4, results[len(results)-1].Sum, agent.Name)
	}
	assert.DirExists(t, p.Marker)
}

// terminate lets agents that are still running end their workers, which SIGKILL would not.
func terminate(agents *harness.Job) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	for _, agent := range agents.Ranks {
		agent.Signal(syscall.SIGTERM)
		_, _ = agent.Wait(ctx) // after a timeout, the job's cleanup kills it
	}
}

// freeAddress returns a loopback address on which nothing is listening.
func freeAddress(t *testing.T) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	return listener.Addr().String()
}
