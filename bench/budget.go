package bench

import (
	"context"
	"time"
)

// minIterations is how many iterations are made whatever the budget says.
const minIterations = 3

// runWithBudget is run with a budget. All ranks see the same times, and so count alike.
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

// warmUp makes most iterations or as many as a quarter of the budget has room for,
// and returns the time of one in microseconds and their number. The first ones may
// be far slower than the others, so there are more until the time is over.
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

// iterationsWithin is how many iterations of micros microseconds there is time for in d: from
// least to most of them.
func iterationsWithin(d time.Duration, micros float64, limit int) int {
	n := float64(limit)
	if micros > 0 {
		n = microseconds(d) / micros
	}
	return int(min(max(n, minIterations), float64(limit)))
}
