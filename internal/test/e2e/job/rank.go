package job

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// planEnv is the environment variable that holds the JSON-encoded Plan.
const planEnv = "RINGO_TEST_JOB"

// IsRank reports whether this process was started as a rank of a Job.
func IsRank() bool { return os.Getenv(planEnv) != "" }

// rank is the state of a rank process.
type rank struct {
	Plan
	out        *json.Encoder
	stop       atomic.Bool // set by SIGTERM; the next step propagates it to all ranks
	lastReport time.Time   // time of the last Running event
}

// errReported is returned for failures that have already been emitted as events.
var errReported = errors.New("failure already reported")

// Main runs the Plan from the environment and returns the exit status.
func Main() int {
	r := &rank{out: json.NewEncoder(os.Stdout)}
	if err := json.Unmarshal([]byte(os.Getenv(planEnv)), &r.Plan); err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", planEnv, err)
		return 2
	}
	r.Plan = r.withDefaults()
	r.handleSignals()
	for range r.Groups {
		if err := r.runGroups(); err != nil {
			return 1
		}
	}
	r.emit(Event{Kind: Done})
	return 0
}

// handleSignals makes SIGTERM request a coordinated stop and SIGUSR1 exhaust memory.
func (r *rank) handleSignals() {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGUSR1)
	go func() {
		var ballast [][]byte
		for s := range signals {
			if s == syscall.SIGTERM {
				r.stop.Store(true)
				continue
			}
			for { // until the process crashes
				b := make([]byte, 1<<20)
				for i := 0; i < len(b); i += 4096 {
					b[i] = 1
				}
				ballast = append(ballast, b) // keeps the memory in use
				runtime.KeepAlive(ballast)
			}
		}
	}()
}

func (r *rank) emit(e Event) {
	e.Time, e.PID = time.Now(), os.Getpid()
	_ = r.out.Encode(e) // fails only if the test has exited
}

// reportError emits a Failed event and returns the rank that err identifies, or -1.
func (r *rank) reportError(err error, step int, since time.Time) int {
	failedRank := -1
	if e := (*allreduce.RankError)(nil); errors.As(err, &e) {
		failedRank = e.Rank
	}
	r.emit(Event{Kind: Failed, Text: err.Error(), FailedRank: failedRank, Step: step, Elapsed: time.Since(since)})
	return failedRank
}

// runGroups joins r.Concurrent groups and then runs the workload on each in turn.
func (r *rank) runGroups() error {
	var groups []*allreduce.Group
	for i := range r.Concurrent {
		var c allreduce.Config
		if r.Concurrent > 1 {
			c.Name = fmt.Sprint("group", i)
		}
		g, err := r.join(c)
		if err != nil {
			return err
		}
		groups = append(groups, g)
	}
	for _, g := range groups {
		if err := r.train(g); err != nil {
			return err
		}
	}
	return nil
}

func (r *rank) join(c allreduce.Config) (*allreduce.Group, error) {
	c.JoinTimeout, c.OpTimeout, c.PeerTimeout = r.JoinTimeout, r.OpTimeout, r.PeerTimeout
	r.emit(Event{Kind: Joining})
	start := time.Now()
	g, err := allreduce.Join(context.Background(), c)
	if err != nil {
		r.reportError(err, 0, start)
		return nil, errReported
	}
	r.emit(Event{Kind: Joined, Text: g.Info().Transport, Ranks: g.Size(), Elapsed: time.Since(start)})
	return g, nil
}

// train runs the workload on g and on the groups that replace it after membership changes.
func (r *rank) train(g *allreduce.Group) error {
	for step := 0; ; {
		next, err := r.runSteps(g, &step)
		start := time.Now()
		if e := g.Close(); e != nil && err == nil && next == nil {
			r.reportError(e, step, start)
			return errReported
		}
		if err != nil || next == nil {
			return err
		}
		g = next
	}
}

// runSteps runs steps on g. It returns the group to continue with, or nil after the last step.
func (r *rank) runSteps(g *allreduce.Group, step *int) (next *allreduce.Group, err error) {
	x, err := r.buffer(g)
	if err != nil {
		r.reportError(err, *step, time.Now())
		return nil, errReported
	}
	if r.Shared {
		defer func() {
			if freeErr := allreduce.Free(g, x); freeErr != nil && err == nil {
				r.reportError(freeErr, *step, time.Now())
				err = errReported
			}
		}()
	}
	start := time.Now()
	if err := r.syncStep(g, step); err != nil {
		return r.recoverFrom(g, x, *step, start, err)
	}
	for *step < r.Steps {
		time.Sleep(r.Pause)
		if *step == 2 {
			time.Sleep(r.Delay)
			if r.Crash {
				_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
			}
		}
		r.fill(x, g.Rank(), *step)
		start := time.Now()
		if err := allreduce.AllReduce(context.Background(), g, x, r.operator()); err != nil {
			return r.recoverFrom(g, x, *step, start, err)
		}
		if err := r.check(x, g.Size(), *step); err != nil {
			r.emit(Event{Kind: WrongResult, Text: err.Error(), Step: *step})
			return nil, errReported
		}
		*step++
		if time.Since(r.lastReport) > 200*time.Millisecond {
			r.lastReport = time.Now()
			r.emit(Event{Kind: Running, Step: *step, Ranks: g.Size(), Elapsed: time.Since(start)})
		}
		if !r.Shared && x[len(x)-1] > 0 {
			break
		}
		if next, err := r.grow(g); err != nil {
			return r.recoverFrom(g, x, *step, start, err)
		} else if next != g {
			return next, nil
		}
	}
	return nil, nil
}

// syncStep advances all ranks to the highest step number after a membership change.
func (r *rank) syncStep(g *allreduce.Group, step *int) error {
	if !r.Shrink && !r.Grow {
		return nil
	}
	at := []int64{int64(*step)}
	err := allreduce.AllReduce(context.Background(), g, at, reduce.Max)
	if err == nil { // otherwise the buffer is undefined
		*step = int(at[0])
	}
	return err
}

// grow admits waiting ranks if Plan.Grow is set.
func (r *rank) grow(g *allreduce.Group) (*allreduce.Group, error) {
	if !r.Grow {
		return g, nil
	}
	next, err := g.Grow(context.Background())
	if err == nil && next != g {
		r.emit(Event{Kind: Grown, Ranks: next.Size()})
	}
	return next, err
}

// recoverFrom reports err and, if the Plan enables recovery, returns a group of the survivors.
func (r *rank) recoverFrom(g *allreduce.Group, x []float32, step int, start time.Time, err error) (*allreduce.Group, error) {
	failedRank := r.reportError(err, step, start)
	r.watch(x)
	switch {
	case r.Shrink:
		start = time.Now()
		next, err := g.Shrink(context.Background())
		if err != nil {
			r.reportError(err, step, start)
			return nil, errReported
		}
		r.emit(Event{Kind: Shrunk, Ranks: next.Size(), Elapsed: time.Since(start)})
		return next, nil
	case r.Rejoin && failedRank >= 0:
		_ = g.Close() // already aborted
		c := allreduce.Config{Name: "smaller", Rank: g.Rank(), WorldSize: g.Size() - 1}
		if c.Rank > failedRank {
			c.Rank--
		}
		return r.join(c)
	}
	return nil, errReported
}

// buffer allocates the AllReduce buffer. An extra last element carries the stop request.
func (r *rank) buffer(g *allreduce.Group) ([]float32, error) {
	if !r.Shared {
		return make([]float32, r.Elements+1), nil
	}
	x, err := allreduce.Alloc[float32](g, r.Elements+1)
	for i := range x {
		x[i] = float32(r.Factor * (g.Rank() + 1))
	}
	return x, err
}

// operator returns the reduction operator. Shared buffers are not refilled, so they use the
// idempotent Max.
func (r *rank) operator() reduce.Op {
	if r.Shared {
		return reduce.Max
	}
	return reduce.Sum
}

// input returns a rank's value for element i. It differs between adjacent ranks, steps and
// elements.
func (r *rank) input(rank, step, i int) float32 { return float32(r.Factor * (rank + 1 + (step+i)%11)) }

func (r *rank) fill(x []float32, rank, step int) {
	if r.Shared {
		return
	}
	last := len(x) - 1
	for i := range last {
		x[i] = r.input(rank, step, i)
	}
	x[last] = 0
	if r.stop.Load() {
		x[last] = 1
	}
}

// check verifies the result of a step.
func (r *rank) check(x []float32, ranks, step int) error {
	for i := range len(x) - 1 {
		want := float32(r.Factor * (ranks*(ranks+1)/2 + ranks*((step+i)%11)))
		if r.Shared {
			want = float32(r.Factor * ranks)
		}
		if x[i] != want {
			return fmt.Errorf("element %d is %v, want %v", i, x[i], want)
		}
	}
	return nil
}

// watch fills x with a sentinel and emits Overwritten if it changes within r.Watch.
func (r *rank) watch(x []float32) {
	if r.Watch == 0 {
		return
	}
	const sentinel = -5
	for i := range x {
		x[i] = sentinel
	}
	r.emit(Event{Kind: Watching})
	for end := time.Now().Add(r.Watch); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		for i := range x {
			if x[i] != sentinel {
				r.emit(Event{Kind: Overwritten, Text: fmt.Sprintf("element %d became %v", i, x[i])})
				return
			}
		}
	}
}
