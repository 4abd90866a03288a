package debugger

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m.Run, work)) }

const size = 3

// work runs a job whose ranks pause before the call that breakpoint names.
func work(ctx context.Context, w *harness.Worker, breakpoint string) error {
	var world, sub, shrunk *allreduce.Group
	x, y := make([]int32, 2<<20), make([]int32, 2<<20) // more than a socket buffers
	calls := []struct {
		name string
		run  func() (err error)
	}{
		{"join", func() (err error) { world, err = w.Join(ctx, allreduce.Config{}); return err }},
		{"split", func() (err error) { sub, err = world.Split(ctx, 0, 0); return err }},
		{"shrink", func() (err error) { shrunk, err = world.Shrink(ctx); return err }},
		{"allreduce", func() error { return allreduce.AllReduce(ctx, shrunk, x, reduce.Sum) }},
		{"send", func() error {
			next, previous := (sub.Rank()+1)%size, (sub.Rank()+size-1)%size
			return sub.Do(ctx, allreduce.Batch(allreduce.SendRequest(x, next), allreduce.RecvRequest(y, previous)))
		}},
		{"close", func() error { return errors.Join(shrunk.Close(), sub.Close(), world.Close()) }},
	}

	for _, call := range calls {
		if call.name == breakpoint {
			_ = w.Report(breakpoint) // a string can be encoded
			w.Pause()
		}
		if err := call.run(); err != nil {
			return fmt.Errorf("%s: %w", call.name, err)
		}
	}
	return nil
}

// start returns a job whose ranks have all reached breakpoint.
func start(t *testing.T, breakpoint string, env ...string) (context.Context, *harness.Job) {
	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	t.Cleanup(cancel)

	j := harness.NewTestJob(t, "debugger", breakpoint, testhosts.Local, testhosts.Local, testhosts.Local)
	j.Variables = harness.RingoVariables
	j.Store = "file://" + t.TempDir()
	j.Env = append([]string{"RINGO_DUMP_DIR=none"}, env...)
	require.NoError(t, j.StartAll())
	for _, r := range j.Ranks {
		_, err := r.WaitFor(ctx, harness.Reported)
		require.NoError(t, err)
	}
	return ctx, j
}

// TestBreakpoint holds a rank until the others have warned of it and, in a timed run, for longer than all limits.
// Rank 0 has the embedded store.
func TestBreakpoint(t *testing.T) {
	testenv.Long(t)
	breakpoints := []string{"split", "shrink", "allreduce", "send", "close"}
	transports := []string{"auto"}
	var extra time.Duration
	var env []string
	if testenv.Timed() {
		breakpoints = append(breakpoints, "join")
		transports = append(transports, "tcp", "shm")
		extra = 4 * transport.DefaultPeerTimeout
		env = []string{"RINGO_JOIN_TIMEOUT=20s"}
	}

	var jobs sync.WaitGroup // they mostly sleep, so they need not respect -parallel
	defer jobs.Wait()
	for _, breakpoint := range breakpoints {
		for _, name := range transports {
			for _, victim := range []int{0, size - 1} {
				jobs.Go(func() {
					t.Run(fmt.Sprintf("%s/%s/rank %d", breakpoint, name, victim), func(t *testing.T) {
						ctx, j := start(t, breakpoint, append([]string{"RINGO_TRANSPORT=" + name}, env...)...)
						warning := fmt.Sprintf("a debugger holds rank %d ", victim)
						if breakpoint == "join" {
							warning = "a debugger holds a process"
						}
						hold(ctx, t, j, victim, warning, extra)
					})
				})
			}
		}
	}
}

// hold lets the ranks continue, but holds victim until all others have logged warning and extra has passed.
func hold(ctx context.Context, t *testing.T, j *harness.Job, victim int, warning string, extra time.Duration) {
	isWarning := func(line string) bool {
		return strings.Contains(line, warning) && strings.Contains(line, fmt.Sprintf("(pid %d)", os.Getpid()))
	}
	err := j.Ranks[victim].Hold(func() {
		for _, r := range j.Ranks {
			r.Resume()
		}
		for _, r := range j.Except(victim) {
			_, err := r.WaitForLine(ctx, isWarning)
			assert.NoError(t, err)
		}
		<-time.After(extra)
	})
	testenv.Need(t, "ptrace", func() error { return err })
	harness.RequireSuccess(t, j.Ranks...)
}

func TestStoppedRankIsLost(t *testing.T) {
	testenv.NeedTimed(t)
	for _, victim := range []int{0, size - 1} {
		t.Run(fmt.Sprint("rank ", victim), func(t *testing.T) {
			t.Parallel()
			ctx, j := start(t, "allreduce")
			j.Ranks[victim].Freeze()
			for _, r := range j.Except(victim) {
				r.Resume()
			}

			for _, r := range j.Except(victim) {
				_, err := r.Wait(ctx)
				require.NoError(t, err)
				assert.Regexp(t, fmt.Sprintf("rank %d .*peer lost", victim), r.Output())
				assert.NotContains(t, r.Output(), "a debugger holds")
			}
		})
	}
}

// shortTimeout is long enough for the calls that precede a breakpoint, on an idle machine.
const shortTimeout = 4 * time.Second

// TestSuspensionDoesNotCount suspends a job for longer than all of its timeouts, while the other ranks wait for the
// last one. If only that one is late, the same timeout must expire.
func TestSuspensionDoesNotCount(t *testing.T) {
	testenv.NeedTimed(t)
	timeouts := map[string]string{
		"join":      "RINGO_JOIN_TIMEOUT",
		"shrink":    "RINGO_JOIN_TIMEOUT",
		"allreduce": "RINGO_OP_TIMEOUT",
		"send":      "RINGO_OP_TIMEOUT",
	}

	for breakpoint, variable := range timeouts {
		setting := variable + "=" + shortTimeout.String()
		t.Run(breakpoint+"/suspended", func(t *testing.T) {
			t.Parallel()
			ctx, j := start(t, breakpoint, setting, "RINGO_PEER_TIMEOUT="+shortTimeout.String())
			late := j.Ranks[size-1]
			for _, r := range j.Except(size - 1) {
				r.Resume()
			}

			<-time.After(shortTimeout / 4)
			harness.Suspend(ctx, 2*shortTimeout, j.Ranks...)
			<-time.After(shortTimeout / 4)
			late.Resume()
			harness.RequireSuccess(t, j.Ranks...)
		})
		t.Run(breakpoint+"/late", func(t *testing.T) {
			t.Parallel()
			ctx, j := start(t, breakpoint, setting)
			assertTimeOutWithout(ctx, t, j, size-1)
		})
	}
}

func TestDebuggerDoesNotPauseOpTimeout(t *testing.T) {
	testenv.NeedTimed(t)
	t.Parallel()
	ctx, j := start(t, "allreduce", "RINGO_OP_TIMEOUT="+shortTimeout.String())
	err := j.Ranks[size-1].Hold(func() { assertTimeOutWithout(ctx, t, j, size-1) })
	testenv.Need(t, "ptrace", func() error { return err })
}

// assertTimeOutWithout lets all ranks but victim continue, and checks that they time out.
func assertTimeOutWithout(ctx context.Context, t *testing.T, j *harness.Job, victim int) {
	for _, r := range j.Except(victim) {
		r.Resume()
	}
	for _, r := range j.Except(victim) {
		_, err := r.Wait(ctx)
		assert.NoError(t, err)
		assert.Contains(t, r.Output(), "timed out")
	}
}
