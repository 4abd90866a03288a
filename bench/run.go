package bench

import (
	"context"
	"errors"
	"log/slog"
)

// Reporter is told about a run's progress, on the goroutine that runs it.
type Reporter interface {
	// Begin is called before the first row of a collective.
	Begin(c Collective)
	// Iteration is called after each iteration, timed or not, with its share of
	// Config.Work.
	Iteration(work int)
	// Row is called with each result. Results are the same on all ranks, but for
	// Transport, which a Watcher may fill in.
	Row(r Result)
}

// Run measures what c asks for; all ranks of g call it with the same Config. It
// returns how many elements were found wrong on this rank, which counts even if
// g adds wrongly; the rows hold the sum over all ranks. Run logs the first wrong
// element of each call to log.
func Run(ctx context.Context, g Group, c Config, w Reporter, log *slog.Logger) (wrong int64, err error) {
	a, err := newArena(g, &c, c.largest(g.Size()))
	if err != nil {
		return 0, err
	}
	defer func() {
		if closeErr := a.Close(); err == nil {
			err = closeErr
		}
	}()
	r := &run{config: c, group: g, arena: a, reporter: w, log: log}
	points := c.points(g.Size())
	repeats := make([]*Repeats, len(points))
	for i, p := range points {
		if i == 0 || p.Collective != points[i-1].Collective {
			w.Begin(Collective(p.Collective))
		}
		row, err := r.row(ctx, p)
		if err != nil {
			return r.wrong, err
		}
		repeats[i] = row.Repeats
		w.Row(row)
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
	checks   uint64 // calls checked so far: each gets its own data
	wrong    int64  // elements, on this rank
}

// row measures p out of place, then in place.
func (r *run) row(ctx context.Context, p *point) (Result, error) {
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

// measure times one loop and checks one further call.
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
	if c == nil { // there is no data
		return out, t, nil
	}
	row.Algorithm, out.Separate = c.algorithm, c.separate
	if r.config.Check && !c.separate {
		f, err := r.check(ctx, p, c)
		if err != nil {
			return out, t, err
		}
		row.Checked += f.checked
		out.NWrong = &f.wrong
	}
	return out, t, nil
}

// prepare makes the loop that measures p, and the call in it, whose input it fills: nil for a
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
	if r.config.Memory.registered() { // whose user prepares what can be
		o, err := r.group.Prepare(c.request)
		if err != nil {
			return nil, c, err
		}
		l.do, l.cleanup = o.Run, o.Close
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
