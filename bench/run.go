package bench

import (
	"context"
	"errors"
	"log/slog"
	"time"
)

// Reporter receives progress and results. Its methods run on the goroutine that calls [Run].
type Reporter interface {
	// Begin is called before the first row of a collective.
	Begin(c Collective)
	// Iteration is called after each warm-up or timed iteration with its share of [Config.Work].
	Iteration(work int)
	// Row is called with each result. Timings and counts are identical on all ranks. Transport is
	// left for the Reporter to set.
	Row(r Result)
}

// Run runs the benchmark described by c. All ranks of g must call it with the same Config.
//
// It returns the number of incorrect elements on this rank. Unlike the totals in each Result, this
// count does not depend on g reducing correctly. The first mismatch of each call is logged to log.
func Run(ctx context.Context, g Group, c Config, reporter Reporter, log *slog.Logger) (wrong int64, err error) {
	a, err := newArena(g, &c, c.largest(g.Size()))
	if err != nil {
		return 0, err
	}
	defer func() {
		if closeErr := a.Close(); err == nil {
			err = closeErr
		}
	}()
	r := &run{config: c, group: g, arena: a, reporter: reporter, log: log}
	points := c.points(g.Size())
	repeats := make([]*Repeats, len(points))
	for i, p := range points {
		if i == 0 || p.Collective != points[i-1].Collective {
			reporter.Begin(Collective(p.Collective))
		}
		row, err := r.measureRow(ctx, p)
		if err != nil {
			return r.wrong, err
		}
		repeats[i] = row.Repeats
		reporter.Row(row)
	}
	return r.wrong, r.runRepeats(ctx, points, repeats)
}

// run is the state of a Run.
type run struct {
	config   Config
	group    Group
	arena    *arena
	reporter Reporter
	log      *slog.Logger
	checks   uint64 // number of validated calls; varies the seed
	wrong    int64  // incorrect elements on this rank
}

// measureRow measures p out of place, then in place.
func (r *run) measureRow(ctx context.Context, p *point) (Result, error) {
	row := Result{
		Size: p.TotalLen(), Count: p.Count, Type: p.typeName(), Op: p.opName(), Root: p.root(),
		Collective: Collective(p.Collective).String(), Ranks: p.Ranks, Mode: r.config.Mode,
	}
	if r.config.Repeats > 0 {
		row.Repeats = &Repeats{}
	}
	var err error
	if row.OutOfPlace, _, err = r.measure(ctx, p, &row, false); err != nil {
		return row, err
	}
	var t timing
	row.InPlace, t, err = r.measure(ctx, p, &row, true)
	row.Iterations, row.Quantiles, row.CPU, row.Pipeline = len(t.times), quantilesOf(t.times), t.cpu, t.stages
	row.Percentiles = percentilesOf(t.times, r.config.Percentiles)
	return row, err
}

// measure times one loop and then validates one extra call.
func (r *run) measure(ctx context.Context, p *point, row *Result, inPlace bool) (Measurement, timing, error) {
	timed, warmUp := r.config.iterations(p)
	l, c, err := r.prepare(p, inPlace)
	if err != nil {
		return Measurement{}, timing{}, err
	}
	t, err := l.run(ctx, warmUp, timed)
	if err = errors.Join(err, l.close()); err != nil {
		return Measurement{}, t, err
	}
	if row.Repeats != nil {
		row.Repeats.add(inPlace, t)
	}
	out := Measurement{Time: t.mean, AlgBW: algorithmBandwidth(p.TotalLen(), t.mean)}
	out.BusBW = out.AlgBW * Bandwidth(Collective(p.Collective).BusFactor(p.Ranks))
	if c == nil { // barrier
		return out, t, nil
	}
	row.Algorithm, out.Separate = c.algorithm, c.separate
	if r.config.Check && !c.separate {
		res, err := r.check(ctx, p, c)
		if err != nil {
			return out, t, err
		}
		row.Checked += res.checked
		out.NWrong = &res.wrong
	}
	return out, t, nil
}

// prepare returns the loop for p and its call, with the input filled in. The call is nil for a
// barrier.
func (r *run) prepare(p *point, inPlace bool) (*loop, *call, error) {
	work := p.work()
	l := &loop{group: r.group, mode: r.config.Mode, budget: r.config.Budget, stages: r.config.Stages, do: r.group.Barrier,
		tick: func() { r.reporter.Iteration(work) }}
	if Collective(p.Collective) == Barrier {
		return l, nil, nil
	}
	c := r.arena.call(p, r.group.Rank(), inPlace)
	c.algorithm = r.group.Algorithm(c.request)
	l.do = func(ctx context.Context) error { return r.group.Do(ctx, c.request) }
	if r.config.Memory.registered() { // registered buffers use a persistent request
		persistent, err := r.group.Prepare(c.request)
		if err != nil {
			return nil, c, err
		}
		l.do, l.cleanup = persistent.Run, persistent.Close
	}
	r.checker(p).fillInput(c.input.Bytes(), r.group.Rank())
	if err := c.input.upload(); err != nil {
		return nil, c, err
	}
	if r.config.Rewrite {
		l.rewrite(c)
	}
	return l, c, nil
}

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
