package bench

import (
	"context"
	"errors"
	"time"
)

// repeatInterval is the pause before all rows are measured again. What disturbs a machine lasts
// longer than a row of short messages, so one moment does not tell how much times vary.
const repeatInterval = 100 * time.Millisecond

// Repeats are the times of a row at different moments of a run: for each the median over
// some iterations, in microseconds. They say how far a time can be trusted.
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

// repeatIterations is how many iterations p gets when it is measured again: most of what it had
// up to 1 MiB, and one from 16 MiB on.
func (c *Config) repeatIterations(p *point) int {
	timed, _ := c.iterations(p)
	return scaleIterations(min(timed, 20), 64*p.TotalLen(), 1)
}

// runRepeats measures all points at further moments, and adds the times to rows.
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
