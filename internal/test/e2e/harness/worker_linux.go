package harness

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// planVariable holds the JSON-encoded plan of a worker. It is not set in other processes.
const planVariable = "RINGO_TEST_PLAN"

// WorkerEnv returns the environment entry, as "NAME=value", that makes this binary run as a worker
// with the given plan. Only tests that do not start their ranks through a Job need it.
func WorkerEnv(plan any) (string, error) {
	encoded, err := json.Marshal(plan)
	if err != nil {
		return "", fmt.Errorf("encode plan: %w", err)
	}
	return planVariable + "=" + string(encoded), nil
}

// Main returns the exit status of this process. In a worker, it calls workload with the job's plan.
// In any other process, it calls parent.
func Main[P any](parent func() int, workload func(context.Context, *Worker, P) error) int {
	encoded := os.Getenv(planVariable)
	if encoded == "" {
		return runParent(parent)
	}

	w := &Worker{resumed: make(chan struct{})}
	var plan P
	if err := json.Unmarshal([]byte(encoded), &plan); err != nil {
		return w.finish(fmt.Errorf("%s: %w", planVariable, err))
	}

	var err error
	w.stdin, err = pollableStdin()
	if err != nil {
		return w.finish(err)
	}

	w.command.Store(&command{})
	go w.readCommands()
	return w.finish(workload(context.Background(), w, plan))
}

// pollableStdin returns the standard input as a file whose reads wait in the runtime's poller.
//
// A read of os.Stdin would wait in the kernel, which can freeze a worker that is starting. When Go 1.26 or 1.27 stops the
// world, as for package leak or a garbage collection, it may miss a goroutine that is just entering a system call. It then
// waits until that call returns, or until the runtime's monitor thread notices the call. In a process that has no timers
// yet, that thread takes one or two minutes. Meanwhile, the other ranks wait in Join for a rank that has not called it.
func pollableStdin() (*os.File, error) {
	if err := syscall.SetNonblock(syscall.Stdin, true); err != nil {
		return nil, fmt.Errorf("make stdin nonblocking: %w", err)
	}
	return os.NewFile(uintptr(syscall.Stdin), "stdin"), nil
}

// home is the home directory of all ranks, which keeps their user key and dumps out of the real one. This
// process keeps its own, where the go command finds its caches.
var home string

// runParent calls parent with home set to a temporary directory.
func runParent(parent func() int) int {
	var err error
	home, err = os.MkdirTemp("", "ringo-home-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(home)
	return parent()
}

// A Worker is a rank process's connection to the test that started it.
type Worker struct {
	stdin   *os.File                // kept here, because collecting it would close descriptor 0
	command atomic.Pointer[command] // the latest one
	resumed chan struct{}           // receives a value for each Rank.Resume
}

// A command tells a worker to stop or misbehave. Except for HoldCollector, it replaces the previous
// command. The methods of Rank that send commands describe them.
type command struct {
	ExhaustMemory bool
	HoldCollector time.Duration
	Resume        bool

	// Only Train obeys these.
	Stop       bool
	Leave      bool
	Stall      bool
	CrashIn    Call
	CrashDelay time.Duration
}

func (w *Worker) readCommands() {
	input := json.NewDecoder(w.stdin)
	for {
		var c command
		if err := input.Decode(&c); err != nil {
			return // a launcher may have closed stdin
		}
		if c.ExhaustMemory {
			allocateForever()
		}
		if c.HoldCollector > 0 {
			testenv.HoldCollector(c.HoldCollector, -1)
			continue
		}
		if c.Resume {
			w.resumed <- struct{}{}
		}
		w.command.Store(&c)
	}
}

// Pause waits until the test calls Rank.Resume, which it may have done already.
func (w *Worker) Pause() {
	<-w.resumed
}

// allocateForever uses more and more memory until the process crashes.
func allocateForever() {
	var blocks [][]byte
	for {
		block := make([]byte, 1<<20)
		for i := 0; i < len(block); i += os.Getpagesize() {
			block[i] = 1
		}
		blocks = append(blocks, block)
		runtime.KeepAlive(blocks)
	}
}

// Join calls allreduce.Join and emits Joining, followed by Joined or Failed.
func (w *Worker) Join(ctx context.Context, c allreduce.Config) (*allreduce.Group, error) {
	w.emit(Event{Kind: Joining})
	start := time.Now()
	g, err := allreduce.Join(ctx, c)
	if err != nil {
		w.ReportFailure(err)
		return nil, err
	}
	w.emitGroup(Joined, g, start)
	return g, nil
}

// Report sends a value to the test, which receives it from Reports.
func (w *Worker) Report(value any) error {
	encoded, err := json.Marshal(value)
	if err != nil {
		return fmt.Errorf("encode report: %w", err)
	}
	w.emit(Event{Kind: Reported, Value: encoded})
	return nil
}

// finish emits the final event for the workload's result and returns the exit status.
func (w *Worker) finish(err error) int {
	if err == nil || errors.Is(err, allreduce.ErrFinished) {
		w.emit(Event{Kind: Done})
		return 0
	}

	kind := GaveUp
	if errors.Is(err, allreduce.ErrEvicted) {
		kind = Evicted
	}
	w.emit(Event{Kind: kind, Text: err.Error()})
	return 1
}

func (w *Worker) emit(e Event) {
	e.Time = time.Now()
	e.PID = os.Getpid()
	_ = json.NewEncoder(os.Stdout).Encode(e) // fails only if the test has exited
}

// emitGroup reports that a call that began at start has returned the new group g.
func (w *Worker) emitGroup(kind Kind, g *allreduce.Group, start time.Time) {
	w.emit(Event{
		Kind:       kind,
		Text:       g.Info().Transport,
		Generation: g.Generation(),
		ID:         g.MemberID(),
		Members:    memberIDs(g),
		Fence:      g.Fence(),
		Elapsed:    time.Since(start),
	})
}

// ReportFailure emits Failed for the error of a call.
func (w *Worker) ReportFailure(err error) {
	w.emit(Event{Kind: Failed, Text: err.Error(), FailedRank: blamedRank(err)})
}

// Crash kills this process with SIGKILL.
func Crash() {
	_ = syscall.Kill(os.Getpid(), syscall.SIGKILL) // a process may always signal itself
}

// blamedRank returns the rank that err identifies, or NoRank.
func blamedRank(err error) int {
	if rankErr, ok := errors.AsType[*allreduce.RankError](err); ok {
		return rankErr.Rank
	}
	return NoRank
}

func memberIDs(g *allreduce.Group) []string {
	var ids []string
	for _, m := range g.Members() {
		ids = append(ids, m.ID)
	}
	return ids
}
