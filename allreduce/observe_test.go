package allreduce_test

import (
	"bytes"
	"context"
	"log/slog"
	"runtime/trace"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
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
	require.Eventually(t, complete, time.Minute, time.Millisecond)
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
