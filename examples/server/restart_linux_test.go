package main

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// rankVariable makes the test binary run the server.
const rankVariable = "SERVER_TEST_RANK"

func TestMain(m *testing.M) {
	if os.Getenv(rankVariable) == "" {
		os.Exit(m.Run())
	}
	hangAfterSignal()
	main()
}

// hangAfterSignal makes all steps that follow SIGUSR1 hang until SIGUSR2.
func hangAfterSignal() {
	var stuck atomic.Bool
	released := make(chan struct{})
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR1, syscall.SIGUSR2)
	go func() {
		<-signals
		stuck.Store(true)
		fmt.Println("will hang")

		<-signals
		stuck.Store(false)
		close(released)
	}()

	original := multiply
	multiply = func(product, state []int64, rank, ranks int) {
		if stuck.Load() {
			fmt.Println("hangs")
			<-released
		}
		original(product, state, rank, ranks)
	}
}

// A job is the server under "ringo run".
type job struct {
	t        *testing.T
	launcher *os.Process
	log      string // the path of its output
}

// startJob starts a server and passes timeout as its -timeout and as the launcher's --grace.
func startJob(t *testing.T, timeout time.Duration) *job {
	dir := t.TempDir()
	ringo, err := testenv.Build(dir, "../../cmd/ringo")
	require.NoError(t, err)
	self, err := os.Executable()
	require.NoError(t, err)
	output, err := os.Create(filepath.Join(dir, "output"))
	require.NoError(t, err)
	defer output.Close()

	cmd := exec.Command(ringo, "run", "-np", "3", "--restarts", "10", "--grace", timeout.String(),
		self, "-listen", "127.0.0.1:0", "-timeout", timeout.String())
	cmd.Env = append(os.Environ(), rankVariable+"=1", "HOME="+dir)
	cmd.Stdout = output
	cmd.Stderr = output
	require.NoError(t, cmd.Start())

	j := &job{t: t, launcher: cmd.Process, log: output.Name()}
	t.Cleanup(func() {
		assert.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
		_ = cmd.Wait() // its status reports the signal
		t.Logf("output:\n%s", j.output())
	})
	return j
}

func (j *job) output() string {
	text, err := os.ReadFile(j.log)
	assert.NoError(j.t, err)
	return string(text)
}

// find waits for the nth match of pattern in the output, counting from 1, and returns its submatch.
func (j *job) find(pattern string, n int) string {
	j.t.Helper()
	matches := func() [][]string { return regexp.MustCompile(pattern).FindAllStringSubmatch(j.output(), n) }
	await(j.t, pattern, func() bool { return len(matches()) == n })
	return matches()[n-1][1]
}

// pid waits until rank has joined for the nth time, and returns its process ID.
func (j *job) pid(rank, n int) int {
	j.t.Helper()
	pid, err := strconv.Atoi(j.find(fmt.Sprintf(`\[rank %d\].* process (\d+) is ready`, rank), n))
	require.NoError(j.t, err)
	return pid
}

func TestRestarts(t *testing.T) {
	testenv.Long(t)
	j := startJob(t, 4*time.Second)
	client := newClient(t, j.find(`listening on (\S+)\n`, 1))
	req := request{Seed: 7, Steps: 5}
	client.awaitHealthy(t)
	require.NoError(t, client.check(t.Context(), req))

	// A worker is killed while the server is idle.
	require.NoError(t, syscall.Kill(j.pid(1, 1), syscall.SIGKILL))
	assert.NotEqual(t, j.pid(1, 1), j.pid(1, 2))
	assert.Equal(t, j.pid(0, 1), j.pid(0, 2))
	require.NoError(t, client.check(t.Context(), req))

	// Another one hangs in a request, and exits by itself.
	require.NoError(t, syscall.Kill(j.pid(2, 2), syscall.SIGUSR1))
	j.find(`(will hang)`, 1)
	err := client.check(t.Context(), req)
	require.ErrorContains(t, err, "503 Service Unavailable: rank 2 (")
	require.ErrorContains(t, err, "timed out")
	assert.NotEqual(t, j.pid(2, 2), j.pid(2, 3))
	assert.Equal(t, j.pid(1, 2), j.pid(1, 3))
	assert.Equal(t, j.pid(0, 1), j.pid(0, 3))
	client.awaitHealthy(t)
	require.NoError(t, client.check(t.Context(), req))
}

func TestSignalLetsRequestsFinish(t *testing.T) {
	testenv.Long(t)
	j := startJob(t, testenv.HangTimeout)
	client := newClient(t, j.find(`listening on (\S+)\n`, 1))
	client.awaitHealthy(t)

	// Hold a request on a worker until all ranks have the signal.
	worker := j.pid(2, 1)
	require.NoError(t, syscall.Kill(worker, syscall.SIGUSR1))
	j.find(`(will hang)`, 1)
	result := make(chan error, 1)
	go func() { result <- client.check(t.Context(), request{Seed: 7, Steps: 5}) }()
	j.find(`(hangs)`, 1)

	require.NoError(t, j.launcher.Signal(syscall.SIGTERM))
	j.find(`(finishing the running requests)`, 3)
	require.NoError(t, syscall.Kill(worker, syscall.SIGUSR2))

	assert.NoError(t, <-result)
	j.find(`(stopped serving)`, 3)
}
