package allreduce_test

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// TestSteadyStateAllocatesNothing checks repeated collectives on registered memory.
func TestSteadyStateAllocatesNothing(t *testing.T) {
	testenv.Long(t)
	for _, n := range []int{1, 1 << 20} {
		t.Run(fmt.Sprint("n=", n), func(t *testing.T) {
			onEachTransport(t, func(t *testing.T, cfg allreduce.Config) {
				if n > 1 {
					testenv.NeedTimed(t) // under heavy load, TCP has shown an allocation per round, of unknown origin
				}
				checkSteadyState(t, cfg, n)
			})
		})
	}

	// Virtual time stands still during the rounds, so no timer adds to the count.
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		checkSteadyState(t, cfg, 1<<18)
		checkSteadyState(t, using(inprocDriver()), 1<<18)
	})
}

// runQuietPair runs f on two ranks whose periodic tasks are stopped. It is for tests that count the allocations
// of the whole process, in which those tasks would make the count depend on how long the test takes.
func runQuietPair(t *testing.T, c allreduce.Config, f rankFunc) []error {
	t.Helper()
	c.PeerTimeout = 24 * time.Hour // from which the interval of heartbeats derives
	configs := sameConfigs(2, c)
	var paused [2]sync.Mutex
	for rank, client := range attachStore(configs) {
		configs[rank].Store = pausingStore{Store: client, paused: &paused[rank]}
	}

	return runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		paused[g.Rank()].Lock()
		defer paused[g.Rank()].Unlock()
		return f(ctx, g)
	})
}

// A pausingStore holds up the liveness check of package membership while paused is locked. That check calls
// Connected four times a second, whatever the timeouts are.
type pausingStore struct {
	rendezvous.Store
	paused *sync.Mutex
}

func (s pausingStore) Connected() bool {
	s.paused.Lock()
	defer s.paused.Unlock()
	return true
}

func checkSteadyState(t *testing.T, c allreduce.Config, n int) {
	const warmUps, rounds = 20, 50
	measured := make(chan struct{})

	requireNoErrors(t, runQuietPair(t, c, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]float32, n)
		reg, err := allreduce.RegisterSlice(g, x)
		if err != nil {
			return err
		}
		defer reg.Close()

		// A round alternates between two plans. After an error, it does nothing.
		half := n / 2
		own := x[g.Rank()*half:][:half]
		var roundErr error
		round := func() {
			if roundErr == nil {
				roundErr = allreduce.AllReduce(ctx, g, x, reduce.Max)
			}
			if roundErr == nil {
				roundErr = allreduce.ReduceScatter(ctx, g, own, x[:2*half], reduce.Max)
			}
		}
		for range warmUps {
			round()
		}

		// Rank 0 measures the whole process, so rank 1 must not allocate meanwhile either.
		if g.Rank() == 1 {
			for range 1 + rounds { // AllocsPerRun has one warm-up
				round()
			}
			<-measured // Close allocates
			return roundErr
		}

		defer close(measured)
		allocs := testing.AllocsPerRun(rounds, round)
		if !testenv.Race {
			assert.Zero(t, allocs, "allocations per round on both ranks together")
		}
		return roundErr
	}))
}

// TestGoroutineCountIsConstant checks that the number of goroutines during a collective does not
// depend on the message size.
func TestGoroutineCountIsConstant(t *testing.T) {
	leak.Check(t)
	var mu sync.Mutex
	var counts []int // of the current call, from both ranks
	countGoroutines := reduce.Func("count", true, func(in, inout []float32) {
		mu.Lock()
		defer mu.Unlock()
		counts = append(counts, runtime.NumGoroutine())
	})
	takePeak := func() int {
		mu.Lock()
		defer mu.Unlock()
		peak := slices.Max(counts)
		counts = nil
		return peak
	}

	// Timers and dials add goroutines during some calls. Goroutines that depend on the message size exist during
	// every call, so compare the lowest peak of each size.
	const rounds, small, large = 10, 2, 1 << 22
	peaks := map[int][]int{}
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]float32, large)
		for range rounds {
			for _, n := range []int{small, large} {
				assert.NoError(t, allreduce.AllReduce(ctx, g, x[:n], countGoroutines))
				assert.NoError(t, g.Barrier(ctx)) // the other rank's operator has run, too
				if g.Rank() == 0 {
					peaks[n] = append(peaks[n], takePeak())
				}
				assert.NoError(t, g.Barrier(ctx))
			}
		}
		return nil
	}))

	assert.LessOrEqual(t, slices.Min(peaks[large]), slices.Min(peaks[small]), "peaks by number of elements: %v", peaks)
}

// TestBuffersAreNotRetained checks that a group keeps only the most recent buffers reachable.
func TestBuffersAreNotRetained(t *testing.T) {
	const calls, mayRemain = 40, 2
	requireNoErrors(t, runGroup(t, 2, using(inprocDriver()), func(ctx context.Context, g *allreduce.Group) error {
		// Each call has another length, and so its own entry in the cache of compiled calls.
		var collected atomic.Int32
		for n := 1; n <= calls; n++ {
			x := make([]float32, 1<<16) // the collective uses only a small part
			runtime.AddCleanup(&x[0], func(int) { collected.Add(1) }, 0)
			assert.NoError(t, allreduce.AllGather(ctx, g, make([]float32, 2*n), x[:n]))
		}

		mostAreCollected := func() bool {
			runtime.GC()
			return collected.Load() >= calls-mayRemain
		}
		assert.Eventually(t, mostAreCollected, testenv.TimeLimit(10*time.Second), time.Millisecond)
		return nil
	}))
}

// TestStats checks the bytes and times of each pipeline stage.
func TestStats(t *testing.T) {
	const n = 1 << 18
	const size = 4 * n

	// Each of the two ranks reduces half of the buffer. It sends one half before that and the other
	// afterward. TCP needs neither registration nor copies.
	wantBytes := map[observe.Stage]int64{
		observe.Registering:   0,
		observe.Copying:       0,
		observe.Sending:       size,
		observe.Receiving:     size,
		observe.Reducing:      size / 2,
		observe.Deregistering: 0,
	}

	var collector observe.StatsCollector
	cfg := allreduce.Config{Observer: &collector}
	requireNoErrors(t, runGroup(t, 2, cfg, func(ctx context.Context, g *allreduce.Group) error {
		collector.Take(g.Name(), g.Rank()) // resets the counters
		if err := allreduce.AllReduce(ctx, g, reducetest.Noise(g.Rank(), n), reduce.Sum); err != nil {
			return err
		}

		s := collector.Take(g.Name(), g.Rank())
		for stage, want := range wantBytes {
			assert.Equal(t, want, s.Bytes[stage], "bytes of %v", stage)
			if want > 0 {
				assert.Positive(t, s.Time[stage], "time of %v", stage)
			} else {
				assert.Zero(t, s.Time[stage], "time of %v", stage)
			}
			assert.LessOrEqual(t, s.Time[stage], s.Busy, "time of %v", stage)
		}
		assert.Positive(t, s.Overlap())
		assert.LessOrEqual(t, s.Overlap(), 1.0)
		checkSpansMatchTotals(t, &s)

		again := collector.Take(g.Name(), g.Rank())
		assert.Zero(t, again.Busy, "second call")
		assert.Nil(t, again.Last, "second call")
		return nil
	}))
}

// checkSpansMatchTotals checks the statistics of a single collective against its spans.
func checkSpansMatchTotals(t *testing.T, s *observe.Stats) {
	var spanBytes [observe.StageCount]int64
	for _, span := range s.Last.Spans {
		spanBytes[span.Stage] += int64(span.Bytes)

		wellFormed := 0 <= span.Start && span.Start <= span.End
		if !wellFormed || span.End.Sub(span.Start) > s.Time[span.Stage] {
			t.Errorf("%+v is not within %v", span, s.Time[span.Stage])
		}
	}
	assert.Equal(t, s.Bytes, spanBytes, "bytes in the timeline")
}
