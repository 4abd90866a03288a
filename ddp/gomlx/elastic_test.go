package gomlx_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"os"
	"os/exec"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/gomlx/compute"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/rendezvous"
)

var (
	kills       = flag.Int("kills", byBackend(8, 4), "number of ranks that TestKills kills and replaces; it also adds a quarter as many")
	resumeLimit = flag.Duration("resume-limit", 0, "fail TestKills if training takes longer to resume after a kill")
)

const (
	workerJob   = "gomlx-test-worker"
	workerToken = "secret-token-for-tests"
)

func TestMain(m *testing.M) {
	// The example and the workers, like other programs, take their backend from the environment.
	must(0, os.Setenv(compute.ConfigEnvVar, backendConfig))

	if os.Getenv("RINGO_JOB") == workerJob {
		runWorker()
		return
	}
	m.Run()
}

// A report is what a worker prints after each step.
type report struct {
	Step, Rank, Size int
	Weights          uint32 // checksum
	Time             time.Time
}

func runWorker() {
	b := must(gomlx.Join(context.Background(), plainBackend(), ddp.Config{BucketBytes: 500}))
	defer b.Close()

	job := b.Job()
	p := must(resumeProgram(b, options{model: inFloat32(network(nil))}))
	p.afterStep(func() {
		weights := crc32.ChecksumIEEE(mem.Of(p.weights()).Bytes())
		must(0, json.NewEncoder(os.Stdout).Encode(report{job.Step(), job.Rank(), job.Size(), weights, time.Now()}))
	})

	_, err := p.RunSteps(b.Sample(p.Loop, must(ddp.NewSampler(10_000, 32, 1)), load), 1e7)
	if !errors.Is(err, ddp.ErrStopped) && !errors.Is(err, ddp.ErrLeft) {
		panic(err)
	}
}

type worker struct {
	cmd        *exec.Cmd
	launchRank int
	stderr     bytes.Buffer
	last       report
	times      map[int]time.Time // by step
	signal     syscall.Signal    // the one that should end it
	exited     bool
}

// A supervisor runs worker processes and a store, as ringo run does. It checks that all workers that
// report a step have the same weights.
type supervisor struct {
	t       *testing.T
	store   *rendezvous.Server
	workers []*worker
	events  chan func() // run on the test's goroutine
	readers sync.WaitGroup
	weights map[int]uint32 // by step
}

const initialSize = 3

func (s *supervisor) start(launchRank int) {
	w := &worker{cmd: exec.CommandContext(s.t.Context(), os.Args[0]), launchRank: launchRank, times: map[int]time.Time{}}
	w.cmd.Env = append(os.Environ(), "RINGO_JOB="+workerJob, "RINGO_STORE=ringo://"+s.store.Addr(), "RINGO_TOKEN="+workerToken,
		fmt.Sprint("RINGO_RANK=", launchRank), fmt.Sprint("RINGO_WORLD_SIZE=", max(initialSize, launchRank+1)))
	w.cmd.Stderr = &w.stderr
	reports := json.NewDecoder(must(w.cmd.StdoutPipe()))
	require.NoError(s.t, w.cmd.Start())
	s.workers = append(s.workers, w)
	s.readers.Go(func() {
		for r := new(report); reports.Decode(r) == nil; r = new(report) {
			s.post(func() { s.onReport(w, *r) })
		}
		err := w.cmd.Wait()
		s.post(func() { s.onExit(w, err) })
	})
}

func (s *supervisor) post(event func()) {
	select {
	case s.events <- event:
	case <-s.t.Context().Done():
	}
}

func (s *supervisor) onReport(w *worker, r report) {
	require.True(s.t, w.last.Step == 0 || r.Step == w.last.Step+1, "step %d follows step %d", r.Step, w.last.Step)
	w.last, w.times[r.Step] = r, r.Time
	if w.signal == syscall.SIGKILL { // only survivors must agree on its last step
		return
	}
	require.Equal(s.t, cmp.Or(s.weights[r.Step], r.Weights), r.Weights, "weights after step %d", r.Step)
	s.weights[r.Step] = r.Weights
}

func (s *supervisor) onExit(w *worker, err error) {
	require.True(s.t, w.signal == syscall.SIGKILL || w.signal != 0 && err == nil, "a worker exited: %v\n%s", err, &w.stderr)
	w.exited = true
	s.workers = slices.DeleteFunc(s.workers, func(other *worker) bool { return other == w })
}

// waitForAll handles events until all running workers satisfy the condition.
func (s *supervisor) waitForAll(condition func(*worker) bool) {
	for slices.ContainsFunc(s.workers, func(w *worker) bool { return !condition(w) }) {
		(<-s.events)()
	}
}

func (s *supervisor) settle() {
	s.waitForAll(func(w *worker) bool { return w.last.Size == len(s.workers) })
}

// end signals a worker after a delay. It returns the time from the signal until the ranks that were
// training have completed a step to which the worker cannot have contributed.
func (s *supervisor) end(victim *worker, signal syscall.Signal, delay time.Duration) (pause time.Duration) {
	victim.signal = signal
	sent := make(chan time.Time, 1)
	time.AfterFunc(delay, func() {
		sent <- time.Now()
		_ = victim.cmd.Process.Signal(signal)
	})
	s.waitForAll(func(w *worker) bool { return victim.exited && w.last.Step >= victim.last.Step+2 })
	start := <-sent
	for _, w := range s.workers {
		pause = max(pause, w.times[victim.last.Step+2].Sub(start))
	}
	return pause
}

// TestKills kills and replaces ranks at random moments. In every fourth round, an additional rank joins
// at the same time, and a random rank leaves afterward.
func TestKills(t *testing.T) {
	testenv.Long(t)
	random := testenv.Rand(t)
	s := &supervisor{t: t, events: make(chan func()), weights: map[int]uint32{},
		store: must(rendezvous.Serve(t.Context(), "127.0.0.1:0", rendezvous.ServerConfig{AnyJob: true, Token: []byte(workerToken)}))}
	t.Cleanup(func() { s.readers.Wait(); s.store.Close() })

	for rank := range initialSize {
		s.start(rank)
	}
	s.settle()

	var pauses []time.Duration
	var rankZero, added int
	for round := range *kills {
		victim := s.workers[random.IntN(initialSize)]
		if victim.last.Rank == 0 {
			rankZero++
		}
		if round%4 == 3 {
			s.start(initialSize + added)
			added++
		}

		delay := time.Duration(random.Int64N(int64(80 * time.Millisecond)))
		pauses = append(pauses, s.end(victim, syscall.SIGKILL, delay))
		s.start(victim.launchRank)
		s.settle()

		if len(s.workers) > initialSize {
			s.end(s.workers[random.IntN(len(s.workers))], syscall.SIGTERM, 0)
		}
	}

	// One rank's signal stops all of them at the same step.
	final := slices.Clone(s.workers)
	for _, w := range final {
		w.signal = syscall.SIGUSR1
	}
	require.NoError(t, final[0].cmd.Process.Signal(syscall.SIGUSR1))
	s.waitForAll(func(w *worker) bool { return w.exited })
	for _, w := range final {
		assert.Equal(t, final[0].last.Step, w.last.Step)
	}

	slices.Sort(pauses)
	t.Logf("%d kills (%d of rank 0) and %d added ranks in %d steps; resumed after %v (median), %v (maximum)",
		len(pauses), rankZero, added, final[0].last.Step, pauses[len(pauses)/2], slices.Max(pauses))
	if *resumeLimit > 0 {
		assert.Less(t, slices.Max(pauses), *resumeLimit)
	}
}
