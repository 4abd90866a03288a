package bench

import (
	"context"
	"runtime"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// loop times repeated calls of one collective.
type loop struct {
	group   Group
	mode    Mode
	do      func(context.Context) error
	cleanup func() error // releases the resources of do; may be nil
	// See Config.Budget and Config.Stages.
	budget time.Duration
	stages bool
	tick   func() // called once per iteration, even if the budget skips it
	// before and after, if non-nil, run around each iteration. Only after is timed.
	before, after func()
}

// timing is the result of a loop, in microseconds. The times are identical on all ranks.
type timing struct {
	mean  float64   // mean iteration time of the slowest rank
	times []float64 // per iteration: maximum across ranks, or mean in Throughput mode
	cpu   float64   // CPU time per iteration, summed over ranks, including spin-waiting
	// stages holds means per iteration and rank, or nil if not requested.
	stages *Pipeline
}

// run performs warmUp untimed and n timed iterations, or fewer if the budget requires it.
func (l *loop) run(ctx context.Context, warmUp, n int) (timing, error) {
	if l.budget > 0 {
		return l.runWithBudget(ctx, warmUp, n)
	}
	for range warmUp {
		if err := l.do(ctx); err != nil {
			return timing{}, err
		}
		l.tick()
	}
	return l.measure(ctx, n)
}

func (l *loop) close() error {
	if l.cleanup == nil {
		return nil
	}
	return l.cleanup()
}

// measure runs n timed iterations and combines the timings of all ranks.
func (l *loop) measure(ctx context.Context, n int) (timing, error) {
	if err := l.group.Barrier(ctx); err != nil {
		return timing{}, err
	}
	times := make([]float64, n)
	before := cpuTime()
	if l.stages {
		l.group.Stats()
	}
	total, err := l.timeIterations(ctx, times)
	if err != nil {
		return timing{}, err
	}
	sums := []float64{cpuTime() - before}
	var stages allreduce.Stats
	if l.stages {
		stages = l.group.Stats()
		sums = append(sums, stageValues(stages)...)
	}
	t, err := l.reduceTimes(ctx, times, total)
	if err != nil {
		return t, err
	}
	m := mem.Of(sums)
	err = l.group.Do(ctx, allreduce.Request{Collective: schedule.AllReduce, Type: reduce.Float64, Op: reduce.Sum, Dst: m, Src: m})
	t.cpu = sums[0] / float64(n)
	if l.stages && err == nil {
		t.stages = pipelineOf(sums[1:], float64(n*l.group.Size()))
		t.stages.Timeline, err = gather(ctx, l.group, stages.Last)
	}
	return t, err
}

// cpuTime returns the CPU time of this process in microseconds. Ranks that share a process each see
// the total.
func cpuTime() float64 {
	var u syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &u) != nil {
		return 0
	}
	return float64(u.Utime.Nano()+u.Stime.Nano()) / 1e3
}

// timeIterations stores the duration of each local iteration in times and returns their sum.
func (l *loop) timeIterations(ctx context.Context, times []float64) (total float64, err error) {
	clock := time.Now() // time.Since reads only the monotonic clock, so it is cheaper
	begin := time.Since(clock)
	for i := range times {
		if l.before != nil {
			l.before()
		}
		if l.before != nil || l.mode == Latency { // keep other ranks' setup out of the timing
			if err := l.group.Barrier(ctx); err != nil {
				return 0, err
			}
			begin = time.Since(clock)
		}
		if err := l.do(ctx); err != nil {
			return 0, err
		}
		if l.after != nil {
			l.after()
		}
		end := time.Since(clock)
		times[i] = microseconds(end - begin)
		total += times[i]
		l.tick()
		begin = end
	}
	return total, nil
}

// reduceTimes combines timings across ranks. Latency mode takes the maximum of each iteration. In
// Throughput mode ranks drift apart and per-iteration maxima would overstate the time, so it takes
// the mean of each iteration and the maximum of the totals.
func (l *loop) reduceTimes(ctx context.Context, times []float64, total float64) (timing, error) {
	reduceOverRanks := func(op reduce.Op, values []float64) error {
		m := mem.Of(values)
		return l.group.Do(ctx, allreduce.Request{Collective: schedule.AllReduce, Type: reduce.Float64, Op: op, Dst: m, Src: m})
	}
	if l.mode == Latency {
		err := reduceOverRanks(reduce.Max, times)
		return timing{mean: mean(times), times: times}, err
	}
	longest := []float64{total}
	if err := reduceOverRanks(reduce.Max, longest); err != nil {
		return timing{}, err
	}
	err := reduceOverRanks(reduce.Avg, times)
	return timing{mean: longest[0] / float64(len(times)), times: times}, err
}

func mean(values []float64) float64 {
	var sum float64
	for _, v := range values {
		sum += v
	}
	return sum / float64(len(values))
}

// minIterations is the number of iterations that run even if they exceed the time budget.
const minIterations = 3

// runWithBudget implements run under a time budget. All ranks see the same timings, so they choose
// the same iteration counts.
func (l *loop) runWithBudget(ctx context.Context, warmUp, n int) (timing, error) {
	perIteration, done, err := l.warmUp(ctx, warmUp)
	if err != nil {
		return timing{}, err
	}
	timed := iterationsWithin(l.budget, perIteration, n)
	t, err := l.measure(ctx, timed)
	if err != nil {
		return t, err
	}
	for range warmUp + n - done - timed {
		l.tick()
	}
	return t, nil
}

// warmUp runs one probe iteration and then up to limit more, within a quarter of the budget. It
// returns the time per iteration in microseconds and the number of iterations run. The first
// iterations can be much slower than later ones, so the estimate is updated after each batch.
func (l *loop) warmUp(ctx context.Context, limit int) (perIteration float64, done int, err error) {
	t, err := l.measure(ctx, 1)
	if err != nil {
		return 0, 1, err
	}
	perIteration = t.times[0]
	left := l.budget / 4
	for done < limit && left > 0 {
		n := iterationsWithin(left, perIteration, limit-done)
		if t, err = l.measure(ctx, n); err != nil {
			return 0, done, err
		}
		perIteration = quantilesOf(t.times).P50
		left -= time.Duration(t.mean*float64(n)*1e3) + 1
		done += n
	}
	return perIteration, done + 1, nil
}

// iterationsWithin returns how many iterations of micros microseconds fit in d, clamped to
// [minIterations, limit].
func iterationsWithin(d time.Duration, micros float64, limit int) int {
	n := float64(limit)
	if micros > 0 {
		n = microseconds(d) / micros
	}
	return int(min(max(n, minIterations), float64(limit)))
}

// rewrite implements Config.Rewrite. Without it, each call benefits from the cache state that the
// previous call left, which a real application would disturb.
func (l *loop) rewrite(c *call) {
	fresh := append([]byte(nil), c.input.Bytes()...)
	l.before = func() { copy(c.input.Bytes(), fresh) }
	l.after = func() { runtime.KeepAlive(readAll(c.output.Bytes())) }
}

// readAll touches every cache line of b.
func readAll(b []byte) (sum uint64) {
	for i := 0; i < len(b); i += 64 {
		sum += uint64(b[i])
	}
	return sum
}
