package torchrun

import (
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// victimEnv makes the test binary run as a worker, and names the rank that is killed once.
const victimEnv = "TORCHRUN_TEST_VICTIM"

// stepTime is long enough for the survivor's agent to restart it before it notices the failure. That
// agent does not count the restart.
const stepTime = 5 * time.Second

func TestMain(m *testing.M) {
	if os.Getenv(victimEnv) == "" {
		os.Exit(m.Run())
	}
	if err := work(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func work(ctx context.Context) error {
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}
	x := []int64{1}
	for range 2 {
		if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
			return err
		}
		if os.Getenv("RANK") == os.Getenv(victimEnv) && os.Mkdir("killed", 0o755) == nil {
			time.AfterFunc(stepTime/10, func() { _ = syscall.Kill(os.Getpid(), syscall.SIGKILL) })
		}
		<-time.After(stepTime)
	}
	fmt.Println("result", x[0], "with restart count", os.Getenv("TORCHELASTIC_RESTART_COUNT"))
	return g.Close()
}

func TestKilledWorker(t *testing.T) {
	testenv.Long(t)
	testenv.Need(t, "torchrun", func() error { _, err := exec.LookPath("torchrun"); return err })
	t.Run("rank 0", func(t *testing.T) { runAgents(t, victimEnv+"=0") })
	t.Run("rank 1", func(t *testing.T) { runAgents(t, victimEnv+"=1") })
	t.Run("standalone store", func(t *testing.T) { // retains the keys of the first attempt
		server, err := rendezvous.Serve(t.Context(), "127.0.0.1:0", rendezvous.ServerConfig{AnyJob: true})
		require.NoError(t, err)
		defer server.Close()
		runAgents(t, victimEnv+"=1", "RINGO_STORE=ringo://"+server.Addr())
	})
}

// runAgents runs two agents with one worker each.
func runAgents(t *testing.T, variables ...string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	l.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	dir := t.TempDir()
	var agents sync.WaitGroup
	for range 2 {
		cmd := exec.CommandContext(ctx, "torchrun", "--nnodes=2", "--nproc-per-node=1", "--max-restarts=1", "--rdzv-backend=c10d",
			"--rdzv-endpoint="+l.Addr().String(), "--local-addr=127.0.0.1", "--rdzv-id=run17", "--no-python", os.Args[0])
		cmd.Dir, cmd.Env = dir, append(append(os.Environ(), "TMPDIR="+dir), variables...)
		cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGTERM) }, 10*time.Second
		agents.Go(func() {
			out, err := cmd.CombinedOutput()
			t.Logf("%s", out)
			assert.NoError(t, err)
			assert.Contains(t, string(out), "result 4 ")
		})
	}
	agents.Wait()
	assert.DirExists(t, dir+"/killed")
}
