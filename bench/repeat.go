package bench

import (
	"context"
	"errors"
	"time"
)

// repeatInterval is the pause before each repeat pass. System noise outlasts the measurement of a
// small message, so samples must be spread over time to reveal the variance.
const repeatInterval = 100 * time.Millisecond

// Repeats holds a row's median iteration time in microseconds for each pass over the rows,
// including the first. Their spread indicates the measurement noise.
type Repeats struct {
	OutOfPlace []float64 `json:"out_of_place_us"`
	InPlace    []float64 `json:"in_place_us"`
}

func (r *Repeats) add(inPlace bool, t timing) {
	to := &r.OutOfPlace
	if inPlace {
		to = &r.InPlace
	}
	*to = append(*to, quantilesOf(t.times).P50)
}

// repeatIterations returns the iteration count of p in a repeat pass: at most 20 up to 1 MiB,
// falling to 1 at 16 MiB.
func (c *Config) repeatIterations(p *point) int {
	timed, _ := c.iterations(p)
	return scaleIterations(min(timed, 20), 64*p.TotalLen(), 1)
}

// runRepeats runs the repeat passes and appends their times to rows.
func (r *run) runRepeats(ctx context.Context, points []*point, rows []*Repeats) error {
	for range r.config.Repeats {
		select {
		case <-time.After(repeatInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
		for i, p := range points {
			for _, inPlace := range []bool{false, true} {
				l, _, err := r.prepare(p, inPlace)
				if err != nil {
					return err
				}
				t, err := l.measure(ctx, r.config.repeatIterations(p))
				if err = errors.Join(err, l.close()); err != nil {
					return err
				}
				rows[i].add(inPlace, t)
			}
		}
	}
	return nil
}
