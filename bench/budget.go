package bench

import (
	"context"
	"time"
)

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
