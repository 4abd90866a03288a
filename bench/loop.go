package bench

import (
	"context"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// loop times one collective, again and again.
type loop struct {
	group   Group
	mode    Mode
	do      func(context.Context) error
	cleanup func() error // of what do needs; nil: nothing
	// budget limits the iterations, and stages are measured; see Config.
	budget time.Duration
	stages bool
	tick   func() // called for each iteration, and for each that was left out
	// before is called before each iteration and not timed; after is part of what
	// is timed. Either may be nil.
	before, after func()
}

// timing is the outcome of a loop, in microseconds, the same on all ranks.
type timing struct {
	mean  float64   // over iterations, of the slowest rank
	times []float64 // by iteration, of the slowest rank; in Throughput mode the ranks' mean
	cpu   float64   // processor time per iteration, of all ranks together, waiting included
	// stages are per iteration and rank; nil where nobody asked.
	stages *Pipeline
}

// run does warmUp untimed and n timed iterations, or as many as the budget has
// room for.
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

// close ends what do needs.
func (l *loop) close() error {
	if l.cleanup == nil {
		return nil
	}
	return l.cleanup()
}

// measure does n timed iterations.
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
	if l.stages {
		t.stages = pipelineOf(sums[1:], float64(n*l.group.Size()))
		t.stages.Timeline = stages.Timeline
	}
	return t, err
}

// cpuTime is what this process has used so far, in microseconds. Ranks that
// are goroutines of one process count it once each.
func cpuTime() float64 {
	var u syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &u) != nil {
		return 0
	}
	return float64(u.Utime.Nano()+u.Stime.Nano()) / 1e3
}

// timeIterations fills times with this rank's iterations and returns the time of all.
func (l *loop) timeIterations(ctx context.Context, times []float64) (total float64, err error) {
	clock := time.Now() // time.Since reads one clock, and time.Now two
	begin := time.Since(clock)
	for i := range times {
		if l.before != nil {
			l.before()
		}
		if l.before != nil || l.mode == Latency { // nobody waits for another's preparations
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

// reduceTimes takes the maximum over the ranks, of each iteration and of the total. Where
// no barrier separates the iterations, the ranks are not in the same one at a time: a
// maximum over them would be longer than any took, so it is their mean that counts.
func (l *loop) reduceTimes(ctx context.Context, times []float64, total float64) (timing, error) {
	over := func(op reduce.Op, values []float64) error {
		m := mem.Of(values)
		return l.group.Do(ctx, allreduce.Request{Collective: schedule.AllReduce, Type: reduce.Float64, Op: op, Dst: m, Src: m})
	}
	if l.mode == Latency {
		err := over(reduce.Max, times)
		return timing{mean: mean(times), times: times}, err
	}
	longest := []float64{total}
	if err := over(reduce.Max, longest); err != nil {
		return timing{}, err
	}
	err := over(reduce.Avg, times)
	return timing{mean: longest[0] / float64(len(times)), times: times}, err
}

func mean(values []float64) float64 {
	var sum float64
	for _, v := range values {
		sum += v
	}
	return sum / float64(len(values))
}
