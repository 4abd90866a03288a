package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

var starts = flag.Int("starts", 2, "number of jobs that the tests of RINGO_RANK=auto start on each store")

const autoToken = "secret-token-for-tests"

// An autoJob is a job with RINGO_RANK=auto.
type autoJob struct {
	*testing.T
	store, id string
	size      int
}

// startStandaloneStore runs "ringo store" until the test ends, and returns its address.
func startStandaloneStore(t *testing.T) string {
	cmd := exec.CommandContext(t.Context(), string(binary), "store", "--listen", "127.0.0.1:0")
	cmd.Env = []string{"RINGO_TOKEN=" + autoToken}
	store := cmdtest.Start(t, cmd)
	t.Cleanup(func() { _ = cmd.Wait() }) // it has been killed

	_, address, _ := strings.Cut(store.AwaitLine(t, "RINGO_STORE="), "RINGO_STORE=")
	return strings.TrimSpace(address)
}

// start starts cmd as a process of the job.
func (j autoJob) start(cmd *exec.Cmd) *cmdtest.Process {
	cmd.Env = append(cmd.Env, "RINGO_RANK=auto", fmt.Sprint("RINGO_WORLD_SIZE=", j.size),
		"RINGO_STORE="+j.store, "RINGO_JOB="+j.id, "RINGO_TOKEN="+autoToken)
	return cmdtest.Start(j.T, cmd)
}

func (j autoJob) startScenario(name string) *cmdtest.Process {
	// Only the test binary contains the scenarios. Under the race detector, binary is a separate build of ringo.
	cmd := binary.Command(j.T)
	cmd.Path = os.Args[0]
	cmd.Args[0] = "worker"
	cmd.Env = append(cmd.Env, scenarioVariable+"="+name)
	return j.start(cmd)
}

// awaitRequests waits until n processes have asked to join.
func (j autoJob) awaitRequests(n int) {
	ctx, cancel := context.WithTimeout(j.Context(), testenv.HangTimeout)
	defer cancel()
	store, err := rdzv.Open(ctx, launcher.Launch{Rank: -1, Store: j.store, Job: j.id, Token: []byte(autoToken)}, nil)
	require.NoError(j, err)
	defer store.Close()

	requests := map[string]bool{}
	for update, err := range store.Watch(ctx, "group/private/") {
		require.NoError(j, err)
		for _, kv := range update.Put {
			requests[kv.Key] = true
		}
		if len(requests) >= n {
			return
		}
	}
}

func TestAutoRankOnStandaloneStore(t *testing.T) { testStarts(t, startStandaloneStore(t)) }

// testStarts starts several jobs at a time on one store.
func testStarts(t *testing.T, store string) {
	for i := range *starts {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			t.Parallel()
			testStart(autoJob{T: t, store: store, id: fmt.Sprint("job", i), size: 8})
		})
	}
}

// testStart starts the workers of j with random delays, and one more that is killed after it has asked to join. If
// that is the first, it is usually the one that would have assigned the ranks.
func testStart(j autoJob) {
	const maxDelay = 100 * time.Millisecond
	r := testenv.Rand(j.T)
	victimAt := r.IntN(j.size - 1)
	killAt := victimAt + r.IntN(j.size-1-victimAt) // at most size-1 processes have arrived by then

	var workers []*cmdtest.Process
	var victim *cmdtest.Process
	for i := range j.size + 1 {
		<-time.After(time.Duration(r.Int64N(int64(maxDelay))))
		p := j.startScenario("worker")
		if i == victimAt {
			victim = p
		} else {
			workers = append(workers, p)
		}

		if i == killAt {
			j.awaitRequests(i + 1)
			require.NoError(j, victim.Cmd.Process.Kill())
			victim.Wait(j.T, time.Minute)
		}
	}

	// Each worker prints the PIDs in rank order. If those are the PIDs of this job's workers, each at the rank that it
	// has printed, then the ranks are distinct and no other job has taken part.
	pids := make([]int, j.size)
	lists := map[string]bool{}
	for _, p := range workers {
		output := p.ReadRest()
		require.Zero(j, p.Wait(j.T, time.Minute), "%s%s", output, p.Stderr)

		var rank int
		_, err := fmt.Sscanf(output, "rank %d", &rank)
		require.NoError(j, err, output)
		pids[rank] = p.Cmd.Process.Pid
		_, list, _ := strings.Cut(output, "of ")
		lists[list] = true
	}
	assert.Equal(j, map[string]bool{fmt.Sprintln(pids): true}, lists)
}

func TestStatusOfWorkersWithoutRanks(t *testing.T) {
	j := autoJob{T: t, store: startStandaloneStore(t), id: "job", size: 3}
	first := j.startScenario("worker")
	second := j.startScenario("worker")
	j.awaitRequests(2)

	r := ringo(t, "status", "--pid", fmt.Sprint(first.Cmd.Process.Pid))
	assert.Contains(t, r.Stdout, "Join is waiting for rank 2", r.Stderr)

	for _, p := range []*cmdtest.Process{first, second, j.startScenario("worker")} {
		assert.Zero(t, p.Wait(t, time.Minute), "%s", p.Stderr)
	}
}

func TestDoctorWithoutRanks(t *testing.T) {
	testenv.Long(t)
	j := autoJob{T: t, store: startStandaloneStore(t), id: "job", size: 3}
	var workers []*cmdtest.Process
	for range j.size {
		workers = append(workers, j.start(binary.Command(t, "doctor")))
	}

	reports := 0
	for _, p := range workers {
		output := p.ReadRest()
		assert.Zero(t, p.Wait(t, time.Minute), "%s%s", output, p.Stderr)
		if output != "" {
			reports++
			assert.Contains(t, output, "3 ranks")
		}
	}
	assert.Equal(t, 1, reports)
}

func TestDoctorWithoutRanksNeedsSharedStore(t *testing.T) {
	p := autoJob{T: t, store: "tcp://127.0.0.1:1", id: "job", size: 2}.start(binary.Command(t, "doctor"))
	assert.NotZero(t, p.Wait(t, time.Minute))
	assert.Contains(t, p.Stderr.String(), "set RINGO_STORE=ringo://HOST:PORT")
}
