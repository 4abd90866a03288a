package allreduce_test

import (
	"bytes"
	"context"
	"log/slog"
	"runtime"
	"runtime/trace"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestObserver checks that small, pipelined, shared-memory and point-to-point calls all have events.
func TestObserver(t *testing.T) {
	sizes := []int{1, 1, 1 << 18} // the second round repeats the call of the first
	for name, driver := range sorted(drivers()) {
		t.Run(name, func(t *testing.T) {
			var events observe.Trace
			c := using(driver())
			c.Observer = &events
			requireNoErrors(t, runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
				for _, n := range sizes {
					x := make([]float32, n)
					assert.NoError(t, allreduce.AllReduce(ctx, g, x, reduce.Sum))
					assert.NoError(t, sendFromRank0ToRank1(ctx, g, x))
				}
				return nil
			}))

			records := events.Records()
			require.Len(t, records, 2)
			checkObservedRounds(t, records[0], len(sizes), observe.Send)
			checkObservedRounds(t, records[1], len(sizes), observe.Recv)

			// Every span that sends has a counterpart in the other record. Shared memory need not send at all.
			sent := countSends(records[0]) + countSends(records[1])
			assert.Len(t, observe.Messages(records), sent)
			if name == "tcp" {
				assert.Positive(t, sent)
			}
		})
	}
}

// TestObserverDoesNotChangeTheEngine compares the code that calls the operator with and without an observer.
func TestObserverDoesNotChangeTheEngine(t *testing.T) {
	for _, n := range []int{1, 1 << 10, 1 << 16} {
		var stacks [2][32]uintptr
		for i, observer := range []observe.Observer{nil, new(observe.Trace)} {
			c := using(inprocDriver())
			c.Observer = observer
			requireNoErrors(t, runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
				op := reduce.Func("stack", true, func(_, _ []int32) {
					if g.Rank() == 0 {
						runtime.Callers(0, stacks[i][:])
					}
				})
				return allreduce.AllReduce(ctx, g, make([]int32, n), op)
			}))
		}
		assert.NotZero(t, stacks[0])
		assert.Equal(t, stacks[0], stacks[1], "%d elements", n)
	}
}

func sendFromRank0ToRank1[T any](ctx context.Context, g *allreduce.Group, x []T) error {
	if g.Rank() == 0 {
		return allreduce.Send(ctx, g, x, 1)
	}
	return allreduce.Recv(ctx, g, x, 0)
}

// checkObservedRounds checks that r has an AllReduce and a transfer with the given name for each round.
// Collectives and transfers have separate sequence numbers.
func checkObservedRounds(t *testing.T, r *observe.Record, rounds int, transferName string) {
	require.Len(t, r.Operations, 2*rounds)
	for round := range rounds {
		collective := r.Operations[2*round]
		assert.Equal(t, "allreduce", collective.Name)
		assert.EqualValues(t, round+1, collective.Seq)

		isItsReduction := func(s observe.Span) bool {
			within := collective.Start <= s.Start && s.End <= collective.End
			return s.Seq == collective.Seq && s.Stage == observe.Reducing && within
		}
		assert.True(t, slices.ContainsFunc(r.Spans, isItsReduction), "no reduction within %+v", collective)

		transfer := r.Operations[2*round+1]
		assert.Equal(t, transferName, transfer.Name)
		assert.EqualValues(t, round+1, transfer.Seq)
	}
}

func countSends(r *observe.Record) int {
	n := 0
	for _, s := range r.Spans {
		if s.Stage == observe.Sending {
			n++
		}
	}
	return n
}

// TestFlightRecorder checks that the record keeps the latest operations, and that every rank writes it to
// DumpDir when the group is aborted.
func TestFlightRecorder(t *testing.T) {
	const calls, capacity = 300, 256
	ops := []reduce.Op{reduce.Sum, reduce.Max} // by rank, for the mismatch
	c := allreduce.Config{DumpDir: t.TempDir()}

	runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]float32, 1<<10)
		for range calls {
			assert.NoError(t, allreduce.AllReduce(ctx, g, x, reduce.Sum))
		}

		r := g.FlightRecord()
		assert.Len(t, r.Operations, capacity)
		assert.EqualValues(t, calls-capacity, r.Dropped)
		assert.Equal(t, "allreduce #300 of 1024 float32 with sum", r.Operations[len(r.Operations)-1].Call)

		assert.ErrorIs(t, allreduce.AllReduce(ctx, g, x, ops[g.Rank()]), allreduce.ErrMismatch)
		return nil
	})

	dumps := awaitDumps(t, c.DumpDir, 2)
	assert.Contains(t, dumps[0].Abort.Error, "they differ in the operator")
}

// awaitDumps returns the records in dir once there are n. A slow dump continues in the background after
// its group is closed.
func awaitDumps(t *testing.T, dir string, n int) []*observe.Record {
	t.Helper()
	var dumps []*observe.Record
	complete := func() bool {
		dumps, _ = observe.Load(dir)
		return len(dumps) == n
	}
	require.Eventually(t, complete, testenv.HangTimeout, time.Millisecond)
	return dumps
}

// TestTraces checks that a collective appears in Go's execution trace and in RINGO_TRACE_DIR.
func TestTraces(t *testing.T) {
	traceDir := t.TempDir()
	t.Setenv("RINGO_TRACE_DIR", traceDir)
	c := allreduce.Config{DumpDir: t.TempDir()}

	var execution bytes.Buffer
	require.NoError(t, trace.Start(&execution))
	errs := runGroup(t, 2, c, runBarrier)
	trace.Stop()
	requireNoErrors(t, errs)
	assert.True(t, bytes.Contains(execution.Bytes(), []byte("ringo.barrier")), "no region in the execution trace")

	records, err := observe.Load(traceDir)
	require.NoError(t, err)
	assert.Len(t, records, 2)

	_, err = observe.Load(c.DumpDir)
	assert.ErrorContains(t, err, "no records", "a healthy job must not dump")
}

// TestTraceAfterFailure reads the traces before any group is closed, as if the program had exited on the
// error. Only a subgroup is aborted.
func TestTraceAfterFailure(t *testing.T) {
	traceDir := t.TempDir()
	t.Setenv("RINGO_TRACE_DIR", traceDir)
	ownTraces := func(launchRank int) map[string]*observe.Record {
		records, err := observe.Load(traceDir)
		assert.NoError(t, err)

		byName := map[string]*observe.Record{}
		for _, r := range records {
			if r.Group.LaunchRank == launchRank {
				byName[r.Group.Name] = r
			}
		}
		return byName
	}

	const calls = 300 // more than the flight recorder keeps
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		sub, err := g.Split(ctx, 0, -g.Rank(), allreduce.WithName("sub"))
		if err != nil {
			return err
		}
		defer sub.Close()
		for range calls {
			assert.NoError(t, sub.Barrier(ctx))
		}
		assert.NoError(t, g.Barrier(ctx))

		assert.ErrorIs(t, allreduce.AllReduce(ctx, sub, make([]int32, 1+g.Rank()), reduce.Sum), allreduce.ErrMismatch)
		traces := ownTraces(g.Rank())
		if assert.Len(t, traces, 2) {
			assert.Nil(t, traces["world"].Abort)
			assert.NotNil(t, traces["sub"].Abort)
			assert.Len(t, traces["sub"].Operations, calls)
		}
		return nil
	}))
}

type panickingObserver struct{}

func (panickingObserver) WantsSpans() bool                       { return true }
func (panickingObserver) Observe(context.Context, observe.Event) { panic("bug in the observer") }

// TestObserverPanics checks that a group keeps working if its observer panics on every event.
func TestObserverPanics(t *testing.T) {
	var logged strings.Builder
	c := allreduce.Config{Observer: panickingObserver{}, Logger: slog.New(slog.NewTextHandler(&logged, nil))}

	requireNoErrors(t, runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
		x := []int32{1}
		assert.NoError(t, allreduce.AllReduce(ctx, g, x, reduce.Sum))
		assert.EqualValues(t, 2, x[0])
		return sendFromRank0ToRank1(ctx, g, x)
	}))

	assert.Equal(t, 2, strings.Count(logged.String(), "bug in the observer"), "want one message per rank")
}

// TestSubgroupsDumpSeparately aborts two subgroups on each of two ranks. No dump may overwrite another,
// even if both come from a rank 0.
func TestSubgroupsDumpSeparately(t *testing.T) {
	c := allreduce.Config{DumpDir: t.TempDir()}
	requireNoErrors(t, runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
		for _, color := range []int{0, g.Rank()} { // both ranks together, then each alone
			sub, err := g.Split(ctx, color, 0)
			if err != nil {
				return err
			}
			if err := g.Barrier(ctx); err != nil {
				return err
			}

			assert.Equal(t, g.Rank(), sub.FlightRecord().Group.LaunchRank)
			sub.Abort(nil)
			sub.Close()
		}
		return nil
	}))

	awaitDumps(t, c.DumpDir, 4)
}

// awaitBlocking returns the operation that a caller of g waits for, once there is one.
func awaitBlocking(t *testing.T, g *allreduce.Group) (o observe.Operation) {
	assert.Eventually(t, func() bool {
		blocking := g.FlightRecord().Blocking()
		if len(blocking) > 0 {
			o = blocking[0]
		}
		return len(blocking) > 0
	}, testenv.HangTimeout, time.Millisecond)
	return o
}

// A nameRecorder collects the distinct names of the operations that end on rank 0.
type nameRecorder struct {
	mu    sync.Mutex
	names []string
}

func (*nameRecorder) WantsSpans() bool { return false }

func (r *nameRecorder) Observe(_ context.Context, e observe.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if ended := e.Kind == observe.OperationEnded || e.Kind == observe.ControlEnded; ended && e.Group.LaunchRank == 0 {
		r.names = slices.Compact(append(r.names, e.Operation.Name))
	}
}

// TestCallsHaveTheirOwnNames makes rank 1 late for a call, until rank 0 is on record as waiting in it.
func TestCallsHaveTheirOwnNames(t *testing.T) {
	closeResult := func(g *allreduce.Group, err error) error {
		if err != nil {
			return err
		}
		return g.Close()
	}
	calls := map[string]func(context.Context, *allreduce.Group) error{
		"barrier": runBarrier,
		"split":   func(ctx context.Context, g *allreduce.Group) error { return closeResult(g.Split(ctx, 0, 0)) },
		"sub":     func(ctx context.Context, g *allreduce.Group) error { return closeResult(g.Sub(ctx, []int{1, 0})) },
		"shrink":  func(ctx context.Context, g *allreduce.Group) error { return closeResult(g.Shrink(ctx)) },
		"agree": func(ctx context.Context, g *allreduce.Group) error {
			_, err := g.Agree(ctx, 1)
			return err
		},
		"allgatherbytes": func(ctx context.Context, g *allreduce.Group) error {
			_, err := allreduce.AllGatherBytes(ctx, g, []byte("data"))
			return err
		},
		"broadcastbytes": func(ctx context.Context, g *allreduce.Group) error {
			_, err := allreduce.BroadcastBytes(ctx, g, []byte("data"), 1)
			return err
		},
	}

	for name, call := range calls {
		t.Run(name, func(t *testing.T) {
			var events nameRecorder
			first := make(chan *allreduce.Group, 1)
			requireNoErrors(t, runGroup(t, 2, allreduce.Config{Observer: &events}, func(ctx context.Context, g *allreduce.Group) error {
				if g.Rank() == 0 {
					first <- g
				} else {
					assert.Equal(t, name, awaitBlocking(t, <-first).Name)
				}
				return call(ctx, g)
			}))
			assert.Equal(t, []string{name, "close"}, events.names)
		})
	}
}

func TestTimeoutsNameTheCall(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		timedOut := make(chan struct{})
		cfg.OpTimeout = opTimeout
		runGroup(t, 2, cfg, func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == 0 {
				<-timedOut
				return nil
			}
			defer close(timedOut)

			_, err := g.Grow(ctx)
			assert.ErrorContains(t, err, "grow #1: timed out")

			limited, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, err = g.Agree(limited, 1)
			assert.ErrorContains(t, err, "Agree was not called by rank 0")
			return nil
		})
	})
}

// TestStartedCollectiveBlocksOnlyItsWaiter has rank 1 watch the record of rank 0, whose barrier it holds up.
func TestStartedCollectiveBlocksOnlyItsWaiter(t *testing.T) {
	type started struct {
		g    *allreduce.Group
		work *allreduce.Work
	}
	first := make(chan started)
	checked := make(chan struct{})

	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 0 {
			work, err := g.Start(ctx, allreduce.BarrierRequest())
			assert.NoError(t, err)
			first <- started{g, work}
			<-checked
			return work.Wait(ctx)
		}

		peer := <-first
		assert.Eventually(t, func() bool { return len(peer.g.FlightRecord().Running) > 0 }, testenv.HangTimeout, time.Millisecond)
		assert.Empty(t, peer.g.FlightRecord().Blocking())

		limited, cancel := context.WithCancel(ctx)
		var waiter sync.WaitGroup
		waiter.Go(func() { assert.ErrorIs(t, peer.work.Wait(limited), context.Canceled) })
		assert.NotZero(t, awaitBlocking(t, peer.g).Awaited)

		cancel()
		waiter.Wait()
		assert.Empty(t, peer.g.FlightRecord().Blocking(), "Wait has returned")

		peer.work.Done()
		assert.NotEmpty(t, peer.g.FlightRecord().Blocking(), "Done counts as waiting")
		close(checked)
		return g.Barrier(ctx)
	}))
}

// TestRecordAfterAbort checks what readers need to find the failed collective and the run of a record.
func TestRecordAfterAbort(t *testing.T) {
	errs := runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if err := g.Barrier(ctx); err != nil {
			return err
		}

		// The calls are large enough to be timed, and do not match.
		data := make([]float32, 1<<16+g.Rank())
		assert.Error(t, allreduce.AllReduce(ctx, g, data, reduce.Sum))

		record := g.FlightRecord()
		assert.Positive(t, record.Uptime)
		var failed []bool
		for _, o := range record.Operations {
			failed = append(failed, o.Failed)
		}
		assert.Equal(t, []bool{false, true}, failed)
		return nil
	})
	requireNoErrors(t, errs)
}
