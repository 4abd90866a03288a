package main

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strconv"
	"sync"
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
	multiply = func(product, state vector, rank, ranks int) {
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
	client   *client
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

	cmd := exec.Command(ringo, "run", "-np", "3", "--restarts", "100", "--grace", timeout.String(),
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

	j.connect(1)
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

// connect waits until the nth process with launch rank 0 serves with all ranks.
func (j *job) connect(n int) {
	j.t.Helper()
	j.client = newClient(j.t, j.find(`listening on (\S+)\n`, n))
	j.client.awaitRanks(j.t, 3)
}

// pid returns the ID of the latest process with a launch rank that has joined, and waits if there is none.
func (j *job) pid(rank int) int {
	j.t.Helper()
	pattern := fmt.Sprintf(`\[rank %d\].* process (\d+) is rank`, rank)
	j.find(pattern, 1)

	matches := regexp.MustCompile(pattern).FindAllStringSubmatch(j.output(), -1)
	pid, err := strconv.Atoi(matches[len(matches)-1][1])
	require.NoError(j.t, err)
	return pid
}

// kill sends a signal to the process of a launch rank, and returns its ID.
func (j *job) kill(rank int, sig syscall.Signal) int {
	j.t.Helper()
	pid := j.pid(rank)
	require.NoError(j.t, syscall.Kill(pid, sig))
	return pid
}

// awaitReplacement waits until a process other than old has joined with a launch rank.
func (j *job) awaitReplacement(rank, old int) {
	j.t.Helper()
	await(j.t, fmt.Sprint("a replacement for rank ", rank), func() bool { return j.pid(rank) != old })
}

// TestKilledWorkers kills workers after random numbers of answers, while other requests are in flight. It sometimes
// kills both, so that the second may die during the recovery from the first.
func TestKilledWorkers(t *testing.T) {
	testenv.Long(t)
	rnd := testenv.Rand(t)
	j := startJob(t, testenv.HangTimeout)
	frontend := j.pid(0)

	var answers atomic.Int64
	var isOver atomic.Bool
	var senders sync.WaitGroup
	defer senders.Wait()
	defer isOver.Store(true)
	for range numClients {
		own := rand.New(rand.NewPCG(rnd.Uint64(), 0))
		senders.Go(func() {
			for !isOver.Load() {
				assert.NoError(t, j.client.check(t.Context(), query{Seed: own.Int64N(1000), Steps: 1 + own.IntN(100)}))
				answers.Add(1)
			}
		})
	}
	awaitAnswers := func(n int64) {
		target := answers.Load() + n
		await(t, "answers", func() bool { return answers.Load() >= target })
	}

	kills := 0
	for range 10 {
		awaitAnswers(rnd.Int64N(50))
		victims := map[int]int{} // process IDs by launch rank
		for _, i := range rnd.Perm(2)[:1+rnd.IntN(2)] {
			victims[1+i] = j.kill(1+i, syscall.SIGKILL)
			kills++
			awaitAnswers(rnd.Int64N(3))
		}

		for rank, old := range victims {
			j.awaitReplacement(rank, old)
		}
	}

	j.client.awaitRanks(t, 3)
	awaitAnswers(numClients)
	assert.Equal(t, frontend, j.pid(0))
	t.Logf("%d answers and %d kills", answers.Load(), kills)
}

func TestReplacementsWhileIdle(t *testing.T) {
	testenv.Long(t)
	j := startJob(t, testenv.HangTimeout)

	old := j.kill(1, syscall.SIGKILL)
	j.awaitReplacement(1, old)
	j.client.awaitRanks(t, 3)
	require.NoError(t, j.client.check(t.Context(), query{Seed: 7, Steps: 5}))

	// The workers outlive the rank that holds the port, and admit its replacement.
	worker := j.pid(2)
	j.kill(0, syscall.SIGKILL)
	j.connect(2)
	require.NoError(t, j.client.check(t.Context(), query{Seed: 7, Steps: 5}))
	assert.Equal(t, worker, j.pid(2))
}

func TestStuckWorker(t *testing.T) {
	testenv.Long(t)
	j := startJob(t, 4*time.Second)
	healthy := j.pid(1)

	stuck := j.kill(2, syscall.SIGUSR1)
	j.find(`(will hang)`, 1)
	require.NoError(t, j.client.check(t.Context(), query{Seed: 7, Steps: 5}))
	j.find(`(recovering from: rank 2 .*timed out)`, 1)

	j.awaitReplacement(2, stuck)
	j.client.awaitRanks(t, 3)
	require.NoError(t, j.client.check(t.Context(), query{Seed: 7, Steps: 5}))
	assert.Equal(t, healthy, j.pid(1))
}

// A worker that alone is told to stop leaves after the timeout, and is replaced.
func TestSignalToOneWorker(t *testing.T) {
	testenv.Long(t)
	j := startJob(t, 4*time.Second)

	old := j.kill(1, syscall.SIGTERM)
	j.awaitReplacement(1, old)
	require.NoError(t, j.client.check(t.Context(), query{Seed: 7, Steps: 5}))
}

func TestSignalLetsRequestsFinish(t *testing.T) {
	testenv.Long(t)
	j := startJob(t, testenv.HangTimeout)

	// Hold a request on a worker until all ranks have the signal.
	j.kill(2, syscall.SIGUSR1)
	j.find(`(will hang)`, 1)
	result := make(chan error, 1)
	go func() { result <- j.client.check(t.Context(), query{Seed: 7, Steps: 5}) }()
	j.find(`(hangs)`, 1)

	require.NoError(t, j.launcher.Signal(syscall.SIGTERM))
	j.find(`(finishing the running requests)`, 3)
	j.kill(2, syscall.SIGUSR2)

	assert.NoError(t, <-result)
	j.find(`(stopped serving)`, 3)
}
