package bench

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

var discardLog = slog.New(slog.DiscardHandler)

// runRealGroup calls f concurrently on every rank of an in-process group. Unlike a fakeWorld, it
// supports all operations.
func runRealGroup(t *testing.T, ranks int, f func(g Group) error) {
	t.Helper()
	runRank := func(_ context.Context, g *allreduce.Group) error { return f(FromGroup(g)) }
	allreducetest.Run(t, ranks, runRank, allreducetest.InProcess(), allreducetest.Timeout(5*time.Minute))
}

// runOnRealGroup runs c and returns the results of rank 0.
func runOnRealGroup(t *testing.T, ranks int, c Config) *recorder {
	t.Helper()
	seen := make([]recorder, ranks)
	runRealGroup(t, ranks, func(g Group) error {
		wrong, err := Run(t.Context(), g, c, &seen[g.Rank()], slog.Default())
		assert.Zero(t, wrong, "wrong elements on rank %d", g.Rank())
		return err
	})
	return &seen[0]
}

// sizedOperations returns all operations except for the barrier, which has no result, and for
// the training steps, which are too large to run many times.
func sizedOperations() []Operation {
	return slices.DeleteFunc(Operations(), func(o Operation) bool { return !o.Sized() })
}

// TestEveryOperation runs the sized operations in each of the three ways to make a call:
//
//   - as a persistent request, on registered memory unless the operation is a scenario;
//   - otherwise with slices, for float32 and bfloat16;
//   - otherwise with a Request, for int32.
func TestEveryOperation(t *testing.T) {
	testenv.Long(t)
	const ranks = 3 // odd, so that one rank has no partner in "pingpong" and "stream"
	for _, memory := range []MemoryKind{Registered, Unregistered} {
		c := Config{
			Operations: sizedOperations(),
			Types:      []reduce.Type{reduce.Float32, reduce.BF16, reduce.Int32},
			Ops:        []reduce.Op{reduce.Sum, reduce.Avg},
			Sizes:      ListSizes([]int{0, 12, 5000}),
			Root:       1,
			Iterations: 2,
			Check:      true,
			Memory:     memory,
			Rewrite:    memory == Unregistered,
		}
		seen := runOnRealGroup(t, ranks, c)

		assert.Equal(t, c.Operations, seen.begun)
		assert.Equal(t, c.Work(ranks), seen.work)
		for _, row := range seen.rows {
			checkValidated(t, row)
		}
	}
}

// checkValidated checks that a row was validated in each placement that its operation has, and that
// it counts elements and bandwidth unless it is empty.
func checkValidated(t *testing.T, row Result) {
	t.Helper()
	name := fmt.Sprintf("%s of %d bytes", row.Collective, row.Size)

	require.NotNil(t, row.OutOfPlace.NWrong, name)
	if row.InPlace.Separate {
		assert.Nil(t, row.InPlace.NWrong, name)
	} else {
		assert.NotNil(t, row.InPlace.NWrong, name)
	}

	if row.Size == 0 {
		assert.Zero(t, row.Checked, name)
		assert.Zero(t, row.OutOfPlace.BusBW, name)
	} else {
		assert.Positive(t, row.Checked, name)
		assert.Positive(t, float64(row.OutOfPlace.BusBW), name)
	}
}

func TestOperatorScenariosWithEveryType(t *testing.T) {
	c := Config{
		Operations: []Operation{"userop", "prescaled"},
		Types:      reduce.Types(),
		Ops:        reduce.Ops(),
		Sizes:      ListSizes([]int{800}),
		Iterations: 1,
		Check:      true,
	}
	rows := map[string]int{}
	for _, row := range runOnRealGroup(t, 3, c).rows {
		rows[row.Collective]++
	}

	// userop sums all types except bool. prescaled is sum or avg of four real and two complex types.
	assert.Equal(t, map[string]int{"userop": len(c.Types) - 1, "prescaled": 2 * 6}, rows)
}

// The group and the float32 array of wrongAfter.
const (
	faultyRanks    = 3
	faultyElements = 600
)

// wrongAfter runs each operation once with its iteration replaced by faulty, and returns the number of
// wrong elements that validation finds on all ranks together.
func wrongAfter(t *testing.T, operations []Operation, faulty func(ctx context.Context, c *call, do step) error) map[Operation]int64 {
	t.Helper()
	wrong := map[Operation]int64{}
	runRealGroup(t, faultyRanks, func(g Group) error {
		m, err := NewMeter(g, MeterConfig{Type: reduce.Float32}, discardLog)
		if err != nil {
			return err
		}
		defer m.Close()

		for _, o := range operations {
			c, err := m.newCall(t.Context(), o, faultyElements*reduce.Float32.Size())
			if err != nil {
				return err
			}
			do := c.do
			c.do = func(ctx context.Context) error { return faulty(ctx, c, do) }

			res, err := m.engine.check(t.Context(), c, c.uploadAndRun)
			if err := errors.Join(err, c.close()); err != nil {
				return err
			}
			if g.Rank() == 0 {
				wrong[o] = res.wrong
			}
		}
		return nil
	})
	return wrong
}

// TestValidationFindsOneWrongElement flips a bit in the last element of rank 0, which has a result in
// every operation.
func TestValidationFindsOneWrongElement(t *testing.T) {
	operations := sizedOperations()
	if !testing.Short() {
		operations = append(operations, "training", "gradients")
	}
	wrong := wrongAfter(t, operations, func(ctx context.Context, c *call, do step) error {
		err := do(ctx)
		if c.rank == 0 {
			c.output.Bytes()[c.output.Len()-1] ^= 0x10
		}
		return err
	})

	for _, o := range operations {
		assert.EqualValues(t, 1, wrong[o], o)
	}
}

func TestValidationFindsSkippedCall(t *testing.T) {
	wrong := wrongAfter(t, sizedOperations(), func(context.Context, *call, step) error { return nil })
	for _, o := range sizedOperations() {
		assert.Positive(t, wrong[o], o)
	}
}

// TestValidationFindsOwnData delivers a rank's own input in place of its peer's.
func TestValidationFindsOwnData(t *testing.T) {
	operations := []Operation{"sendrecv", "pingpong", "stream", "alltoallv"}
	wrong := wrongAfter(t, operations, func(_ context.Context, c *call, _ step) error {
		copy(c.output.Bytes(), c.input.Bytes())
		return nil
	})

	assert.EqualValues(t, faultyRanks*faultyElements, wrong["sendrecv"], "every rank receives the array")
	assert.EqualValues(t, 2*faultyElements, wrong["pingpong"], "ranks 0 and 1 receive it; rank 2 has no partner")
	assert.EqualValues(t, faultyElements+1, wrong["stream"], "rank 1 receives it, and rank 0 a reply of one element")

	// Uneven blocks have at least half of their full length, and most have more.
	const blocksFromPeers = faultyRanks * (faultyRanks - 1)
	const shortestBlock = faultyElements / faultyRanks / 2
	assert.Greater(t, wrong["alltoallv"], int64(blocksFromPeers*shortestBlock))
}

func TestValidationFindsMissingPrescale(t *testing.T) {
	wrong := wrongAfter(t, []Operation{"prescaled"}, func(ctx context.Context, c *call, _ step) error {
		unscaled := c.request
		unscaled.Op = reduce.Sum
		return c.group.Do(ctx, unscaled)
	})
	assert.EqualValues(t, faultyRanks*faultyElements, wrong["prescaled"])
}

func TestInvalidOperations(t *testing.T) {
	for o, want := range map[Operation]string{
		"frob":     `unknown operation "frob"`,
		"pingpong": "pingpong requires at least 2 ranks",
	} {
		c := Config{Operations: []Operation{o}}
		_, err := Run(t.Context(), fakeGroup{newFakeWorld(1), 0}, c, &recorder{}, discardLog)
		assert.ErrorContains(t, err, want)
	}
}

// TestMeter checks the counts of a Meter whose budget does not limit them, and that its buffers grow.
func TestMeter(t *testing.T) {
	config := MeterConfig{Type: reduce.BF16, Iterations: 5, WarmUp: 3, Budget: time.Hour, Mode: Latency, Memory: Unregistered}
	runRealGroup(t, 2, func(g Group) error {
		m, err := NewMeter(g, config, slog.Default())
		if err != nil {
			return err
		}
		for _, size := range []int{4, 4000, 40} {
			s, err := m.Measure(t.Context(), "scan", size, size > 4)
			if err != nil {
				return err
			}
			assert.Equal(t, 5, s.Iterations)
			assert.Zero(t, s.Wrong)
			assert.True(t, 0 < s.Min && s.Min <= s.Mean && s.Mean <= s.Max, "%+v", s)
			assert.Positive(t, s.First)
			assert.Positive(t, s.SlowestWarmUp)
		}
		return m.Close()
	})
}

// TestMeterBarrier checks that MeterConfig.Barrier precedes the first call, the loop and each iteration.
func TestMeterBarrier(t *testing.T) {
	runRealGroup(t, 2, func(g Group) error {
		barriers := 0
		config := MeterConfig{Type: reduce.Float32, Iterations: 5, Mode: Latency, Memory: Unregistered}
		config.Barrier = func(ctx context.Context) error {
			barriers++
			return g.Barrier(ctx)
		}
		m, err := NewMeter(g, config, slog.Default())
		if err != nil {
			return err
		}

		for _, o := range []Operation{"scan", Barrier} {
			barriers = 0
			_, err := m.Measure(t.Context(), o, 4, false)
			assert.NoError(t, err)
			assert.Equal(t, 2+config.Iterations, barriers, o)
		}
		return m.Close()
	})
}
