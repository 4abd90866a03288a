package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// scenarioVariable makes the test binary act as a rank and names the scenario to run.
const scenarioVariable = "ARBENCH_TEST_PART"

// runScenario is the main function of such a rank. It runs in the test's directory.
func runScenario(scenario string) int {
	rank := os.Getenv("RINGO_RANK")
	switch scenario {
	case "sum": // join using only the environment
		if err := sum(); err != nil {
			fmt.Println(err)
			return 1
		}
		fmt.Println("torchrun's:", os.Getenv("RANK"), os.Getenv("WORLD_SIZE"), os.Getenv("LOCAL_RANK"), os.Getenv("MASTER_ADDR"))
	case "fail", "die":
		if rank != "1" {
			return await(syscall.SIGTERM)
		}
		awaitFiles("ready-*", 2)
		fmt.Println("something is wrong")
		if scenario == "die" {
			_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
		}
		return 7
	case "graceful":
		return await(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	case "ignore-signals": // also starts a child process
		signal.Ignore(syscall.SIGINT, syscall.SIGTERM)
		child := exec.Command("sleep", "60")
		if err := child.Start(); err != nil {
			return 1
		}
		fmt.Println("ready", os.Getpid(), child.Process.Pid)
		_ = child.Wait()
	case "checkpoint": // exits only on SIGUSR1 after SIGTERM
		saved := make(chan os.Signal, 1)
		signal.Notify(saved, syscall.SIGUSR1)
		await(syscall.SIGTERM)
		<-saved
	case "idle":
		g, err := allreduce.Join(context.Background(), allreduce.Config{DumpDir: "none"})
		if err != nil {
			return exitCode(err)
		}
		defer g.Close()
		return await(syscall.SIGTERM)
	case "grow":
		return exitCode(grow())
	case "train":
		return exitCode(train())
	case "recover": // rank 1 fails once; rank 0 waits for its restart
		if rank == "1" && os.Mkdir("failed", 0o755) == nil {
			return 3
		}
		if rank == "1" {
			return exitCode(os.WriteFile("again", nil, 0o644))
		}
		awaitFiles("again", 1)
	}
	return 0
}

// awaitFiles waits until n files match pattern.
func awaitFiles(pattern string, n int) {
	for {
		if found, _ := filepath.Glob(pattern); len(found) == n {
			return
		}
		//nolint:forbidigo // polls for files written by other processes
		time.Sleep(time.Millisecond)
	}
}

func exitCode(err error) int {
	if err != nil {
		fmt.Println(err)
		return 1
	}
	return 0
}

// await announces readiness, waits for one of signals and prints it.
func await(signals ...os.Signal) int {
	c := make(chan os.Signal, 1)
	signal.Notify(c, signals...)
	fmt.Println("ready", os.Getpid())
	if err := os.WriteFile("ready-"+os.Getenv("RINGO_RANK"), nil, 0o644); err != nil {
		return exitCode(err)
	}
	fmt.Println("got", <-c)
	return 0
}

func sum() error {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}
	x := []int64{int64(g.Rank() + 1)}
	err = allreduce.AllReduce(ctx, g, x, reduce.Sum)
	fmt.Println("the sum is", x[0])
	return errors.Join(err, g.Close())
}

// train runs AllReduce in a loop, shrinking and growing the group as needed. The victim kills
// itself at a given step, and all ranks exit once its replacement has joined.
func train() error {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}
	var victim, last int
	if _, err := fmt.Sscan(os.Getenv("ARBENCH_TEST_VICTIM"), &victim, &last); err != nil {
		return err
	}
	dying, again := os.Getenv("RINGO_RANK") == fmt.Sprint(victim), int64(0)
	if dying && os.Mkdir("died", 0o755) != nil {
		dying, again = false, 1
	}
	for step := 0; ; step++ {
		if dying && step == last {
			_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
		}
		x := []int64{1, again}
		next, err := g, allreduce.AllReduce(ctx, g, x, reduce.Sum)
		switch {
		case err != nil:
			next, err = g.Shrink(ctx)
		case x[0] != int64(g.Size()):
			err = fmt.Errorf("sum over %d ranks is %d", g.Size(), x[0])
		case x[1] > 0:
			fmt.Println("trained on", x[0])
			return g.Close()
		default:
			if next, err = g.Grow(ctx); err != nil {
				next, err = g.Shrink(ctx)
			}
		}
		if err != nil {
			return err
		}
		if next != g {
			_ = g.Close() // the old group may have aborted
			g = next
		}
	}
}

// grow admits joining ranks until the group has four.
func grow() error {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{})
	fmt.Println("ready", os.Getpid())
	for err == nil && g.Size() < 4 {
		old := g
		if g, err = old.Grow(ctx); err == nil && g != old {
			err = old.Close()
		}
	}
	if err != nil {
		return err
	}
	x := []int64{1}
	err = allreduce.AllReduce(ctx, g, x, reduce.Sum)
	fmt.Println("grew to", x[0])
	return errors.Join(err, g.Close())
}

// execute returns an "arbench exec" command whose ranks run scenario.
func execute(t *testing.T, scenario string, flags ...string) *exec.Cmd {
	signals := make(chan os.Signal, 1) // handle the signals: children inherit ignored ones (nohup)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGHUP)
	t.Cleanup(func() { signal.Stop(signals) })
	cmd := command(t, slices.Concat([]string{"exec"}, flags, []string{os.Args[0], "-np", "3"})...)
	cmd.Env = append(cmd.Env, scenarioVariable+"="+scenario)
	return cmd
}

// TestExec checks that the ranks can join a group and that their output is labeled.
func TestExec(t *testing.T) {
	r := finished(t, execute(t, "sum", "-np", "3"))
	assert.Zero(t, r.status, r.stderr)
	assert.NotContains(t, r.stderr, "WARN")
	for rank := range 3 {
		assert.Contains(t, r.stdout, fmt.Sprintf("[rank %d] the sum is 6\n", rank))
		assert.Contains(t, r.stdout, fmt.Sprintf("[rank %d] torchrun's: %d 3 %d 127.0.0.1\n", rank, rank, rank))
	}
	r = finished(t, execute(t, "sum", "-np", "1", "--label=false"))
	assert.True(t, strings.HasPrefix(r.stdout, "the sum is 1\n"), r.stdout)
}

// TestExecFailure checks that the job exits with the status of the first failed rank.
func TestExecFailure(t *testing.T) {
	for scenario, want := range map[string]struct {
		status  int
		message string
	}{"fail": {7, "exited with status 7"}, "die": {137, "was killed by signal 9 (killed)"}} {
		r := finished(t, execute(t, scenario, "-np", "3", "--grace", "100ms"))
		assert.Equal(t, want.status, r.status)
		assert.Regexp(t, `^arbench: rank 1 \(pid \d+\) `+regexpQuote(want.message)+
			` after \S+; waiting 100ms for the other ranks to exit\n`, r.stderr)
		assert.Contains(t, r.stderr, "; last output:\n  something is wrong\n")
		assert.Equal(t, 2, strings.Count(r.stdout, "got terminated"), r.stdout)
	}
}

func regexpQuote(s string) string { return strings.NewReplacer("(", `\(`, ")", `\)`).Replace(s) }

func TestExecUsageErrors(t *testing.T) {
	file := filepath.Join(t.TempDir(), "text")
	require.NoError(t, os.WriteFile(file, nil, 0o644))
	for line, want := range map[string]int{"": cli.Usage, "-np 0 x": cli.Usage,
		"--max-np 3 x": cli.Usage, "--restarts -1 x": cli.Usage, "nosuchprogram": exitNotFound, file: exitNotExecutable} {
		r := arbench(t, append([]string{"exec"}, strings.Fields(line)...)...)
		assert.Equal(t, want, r.status, line)
		assert.Equal(t, 1, strings.Count(r.stderr, "\n"), r.stderr)
	}
}

// TestExecRestarts checks that a failed rank is restarted while the others keep running.
func TestExecRestarts(t *testing.T) {
	r := finished(t, execute(t, "recover", "-np", "2", "--restarts", "1"))
	assert.Zero(t, r.status)
	assert.Contains(t, r.stderr, "exited with status 3")
	assert.Contains(t, r.stderr, "restarting (1 of 1)")
}

// TestExecTraining kills each rank, including rank 0, at a random step. The others must recover
// and admit its replacement.
func TestExecTraining(t *testing.T) {
	rnd, runs := testenv.Rand(t), 25
	if testing.Short() {
		runs = 4
	}
	for i := range runs {
		victim := i % 4
		cmd := execute(t, "train", "-np", "4", "--restarts", "1")
		cmd.Env = append(cmd.Env, fmt.Sprintf("ARBENCH_TEST_VICTIM=%d %d", victim, rnd.IntN(200)))
		r := finished(t, cmd)
		assert.Zero(t, r.status, "run %d, rank %d killed: %s", i, victim, r.stderr)
		assert.Equal(t, 4, strings.Count(r.stdout, "trained on 4"), "run %d, rank %d killed: %s%s", i, victim, r.stdout, r.stderr)
	}
}

// ready launches two ranks, waits until both are ready and records the PIDs they print.
func ready(t *testing.T, scenario string, flags ...string) *arbenchProcess {
	t.Helper()
	r := startCommand(t, execute(t, scenario, append([]string{"-np", "2"}, flags...)...))
	for range 2 {
		_, pids, _ := strings.Cut(r.awaitLine(t, "ready"), "ready ")
		for _, text := range strings.Fields(pids) {
			pid, err := strconv.Atoi(text)
			require.NoError(t, err)
			r.ranks = append(r.ranks, pid)
		}
	}
	return r
}

// TestExecSignals checks that signals are forwarded and that ranks can then exit cleanly.
func TestExecSignals(t *testing.T) {
	for s, name := range map[syscall.Signal]string{syscall.SIGINT: "interrupt",
		syscall.SIGTERM: "terminated", syscall.SIGHUP: "hangup"} {
		r := ready(t, "graceful")
		require.NoError(t, r.cmd.Process.Signal(s))
		assert.Equal(t, 2, strings.Count(r.readRest(), "got "+name))
		assert.Zero(t, r.wait(t, 5*time.Second))
		assert.Empty(t, r.stderr.String())
	}
}

// TestExecSecondSignal checks that a second signal kills ranks that ignore signals, and their
// children.
func TestExecSecondSignal(t *testing.T) {
	r := ready(t, "ignore-signals", "--grace", "1h")
	require.Len(t, r.ranks, 4)
	require.NoError(t, r.cmd.Process.Signal(syscall.SIGINT)) // identical signals could be coalesced
	require.NoError(t, r.cmd.Process.Signal(syscall.SIGTERM))
	assert.Equal(t, 137, r.wait(t, 5*time.Second))
}

// TestExecGrace checks that ranks are killed when the grace period expires.
func TestExecGrace(t *testing.T) {
	r := ready(t, "ignore-signals", "--grace", "200ms")
	require.NoError(t, r.cmd.Process.Signal(syscall.SIGINT))
	assert.Equal(t, 137, r.wait(t, 5*time.Second))
}

// TestExecKilled checks that killing arbench also kills the ranks and their children.
func TestExecKilled(t *testing.T) {
	r := ready(t, "ignore-signals")
	require.NoError(t, r.cmd.Process.Kill())
	r.wait(t, 5*time.Second)
}

// TestExecStopped checks that the ranks are suspended and resumed together with arbench.
func TestExecStopped(t *testing.T) {
	r := ready(t, "graceful")
	all := append(slices.Clone(r.ranks), r.cmd.Process.Pid)
	require.NoError(t, r.cmd.Process.Signal(syscall.SIGTSTP))
	awaitStates(t, all, "T")
	require.NoError(t, r.cmd.Process.Signal(syscall.SIGCONT))
	awaitStates(t, all, "SR")
	require.NoError(t, r.cmd.Process.Signal(syscall.SIGTERM))
	assert.Zero(t, r.wait(t, 5*time.Second))
}

// awaitStates waits until each process is in one of the given /proc states.
func awaitStates(t *testing.T, pids []int, states string) {
	t.Helper()
	require.Eventually(t, func() bool {
		for _, pid := range pids {
			text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
			if err != nil || !strings.Contains(states, string(text[bytes.LastIndexByte(text, ')')+2])) {
				return false
			}
		}
		return true
	}, 10*time.Second, time.Millisecond)
}

func TestExecAddsRanks(t *testing.T) {
	r := ready(t, "grow", "--max-np", "4")
	require.NoError(t, r.cmd.Process.Signal(syscall.SIGTTIN))
	r.awaitLine(t, "[rank 2] ready")
	require.NoError(t, r.cmd.Process.Signal(syscall.SIGTTIN))
	assert.Equal(t, 4, strings.Count(r.readRest(), "grew to 4"))
	assert.Zero(t, r.wait(t, 5*time.Second))
	assert.Contains(t, r.stderr.String(), "arbench: added rank 3\n")
	assert.NotContains(t, r.stderr.String(), "WARN")
}

// TestExecRepeatedSignal sends SIGTERM twice, as timeout(1) does. The ranks keep their grace period.
func TestExecRepeatedSignal(t *testing.T) {
	r := ready(t, "checkpoint", "--grace", "1h")
	require.NoError(t, r.cmd.Process.Signal(syscall.SIGTERM))
	r.awaitLine(t, "got terminated")
	require.NoError(t, r.cmd.Process.Signal(syscall.SIGTERM))
	time.AfterFunc(100*time.Millisecond, func() { _ = r.cmd.Process.Signal(syscall.SIGUSR1) })
	assert.Zero(t, r.wait(t, 5*time.Second))
}

// TestExecSlowReader checks that ranks are restarted while nobody reads, and that no line is lost.
func TestExecSlowReader(t *testing.T) {
	cmd := command(t, "exec", "-np", "1", "--restarts", "2", "sh", "-c", "seq 10000; : >ran-$$; exit 1")
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	awaitFiles(filepath.Join(cmd.Dir, "ran-*"), 3)
	text, err := io.ReadAll(out)
	require.NoError(t, err)
	assert.Equal(t, 30000, bytes.Count(text, []byte("\n")))
	assert.EqualError(t, cmd.Wait(), "exit status 1")
}

func TestExecWriteError(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	require.NoError(t, err)
	defer full.Close()
	var stderr strings.Builder
	cmd := command(t, "exec", "-np", "1", "echo")
	cmd.Stdout, cmd.Stderr = full, &stderr
	assert.EqualError(t, cmd.Run(), "exit status 1")
	assert.Contains(t, stderr.String(), "output is incomplete")
}

// replaceRank0 runs a job with the given variables whose rank 0 is killed and replaced.
func replaceRank0(t *testing.T, variables ...string) {
	cmd := execute(t, "train", "-np", "3", "--restarts", "1")
	cmd.Env = append(append(cmd.Env, variables...), "ARBENCH_TEST_VICTIM=0 5")
	r := finished(t, cmd)
	assert.Zero(t, r.status, r.stderr)
	assert.Equal(t, 3, strings.Count(r.stdout, "trained on 3"), r.stdout)
}

func TestStore(t *testing.T) {
	const token = "RINGO_TOKEN=secret-token-for-tests"
	cmd := command(t, "store", "--listen", "127.0.0.1:0")
	cmd.Env = append(cmd.Env, token)
	store := startCommand(t, cmd)
	address := strings.TrimSpace(store.awaitLine(t, "RINGO_STORE=ringo://127.0.0.1:"))
	for range 2 {
		replaceRank0(t, address, token, "RINGO_JOB=reused")
	}
	stranger := execute(t, "sum", "-np", "2")
	stranger.Env = append(stranger.Env, address, "RINGO_JOIN_TIMEOUT=500ms")
	assert.Contains(t, finished(t, stranger).stdout, "different job token")
	require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
	assert.Zero(t, store.wait(t, 5*time.Second))
}

// TestFallbacksAreLogged restricts the ranks with a shell command and expects the cause in the log.
func TestFallbacksAreLogged(t *testing.T) {
	for prefix, want := range map[string]string{
		"ulimit -f 0;":     "WARN.*shm is unavailable.*ulimit -f",
		"ulimit -f 100;":   "WARN.*cannot share memory.*ulimit -f",
		"ulimit -f 8000;":  "WARN.*private memory.*ulimit -f",
		"unshare --pid -f": "INFO.*cross-memory attach.*PID namespace",
	} {
		t.Run(prefix, func(t *testing.T) {
			testenv.Long(t)
			testenv.Need(t, "namespaces", exec.Command("sh", "-c", prefix+" true").Run)
			r := arbench(t, "exec", "-np", "2", "sh", "-c", prefix+` "$0" -b 8M -e 8M -n 1 -w 0`, command(t).Path)
			assert.Zero(t, r.status)
			assert.Regexp(t, want, r.stderr)
		})
	}
}
