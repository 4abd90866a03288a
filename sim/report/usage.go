package report

import (
	"fmt"
	"io"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"

	"github.com/ringo-ccl/ringo/sim"
)

// Usage is how many GPUs jobs have and want over the time of a simulation, whose events it observes.
type Usage struct {
	allocated map[int]int // GPUs that a job has
	points    []usagePoint
}

type usagePoint struct {
	at              sim.Time
	used, requested int
}

// Observe notes an event.
func (u *Usage) Observe(e sim.Event) {
	if e.Job == nil {
		return
	}
	if u.allocated == nil {
		u.allocated, u.points = map[int]int{}, []usagePoint{{}}
	}
	now := u.points[len(u.points)-1]
	now.at = e.At
	previous := u.allocated[e.Job.ID]
	switch e.Type {
	case "submit":
		now.requested += e.Job.GPUs
	case "start":
		u.allocated[e.Job.ID] = len(e.GPUs)
	case "end":
		now.requested -= e.Job.GPUs
		delete(u.allocated, e.Job.ID)
	default:
		delete(u.allocated, e.Job.ID)
	}
	now.used += u.allocated[e.Job.ID] - previous
	u.points = append(u.points, now)
}

// maxBuckets is how many means a plot has at most.
const maxBuckets = 500

// mean is what jobs have and want on average in each of the steps from the beginning to the last event, over hours.
func (u *Usage) mean() (used, requested plotter.XYs) {
	if len(u.points) == 0 {
		return nil, nil
	}
	end := u.points[len(u.points)-1].at
	length := max(1, (end+maxBuckets-1)/maxBuckets)
	next, now := 0, usagePoint{}
	for from := sim.Time(0); from < end; from += length {
		to := min(from+length, end)
		sum, want := 0.0, 0.0
		for at := from; at < to; {
			for next < len(u.points) && u.points[next].at <= at {
				now, next = u.points[next], next+1
			}
			until := to
			if next < len(u.points) {
				until = min(until, u.points[next].at)
			}
			sum, want = sum+float64(now.used)*float64(until-at), want+float64(now.requested)*float64(until-at)
			at = until
		}
		x := (from + to).Hours() / 2
		used = append(used, plotter.XY{X: x, Y: sum / float64(to-from)})
		requested = append(requested, plotter.XY{X: x, Y: want / float64(to-from)})
	}
	return used, requested
}

// Plot draws it as "svg" or "png".
func (u *Usage) Plot(w io.Writer, format string) error {
	p := plot.New()
	p.Title.Text, p.X.Label.Text, p.Y.Label.Text = "GPUs over the time of the simulation", "hours", "GPUs"
	p.Legend.Top, p.Y.Min = true, 0
	used, requested := u.mean()
	for i, line := range []struct {
		name string
		plotter.XYs
	}{{"that jobs want", requested}, {"that jobs have", used}} {
		if len(line.XYs) == 0 {
			continue
		}
		drawn, err := plotter.NewLine(line.XYs)
		if err != nil {
			return fmt.Errorf("plot: %w", err)
		}
		drawn.Color, drawn.Width = Colors[2*i], vg.Points(1.5)
		p.Add(drawn)
		p.Legend.Add(line.name, drawn)
	}
	return Draw(w, 9*vg.Inch, 4.5*vg.Inch, format, []*plot.Plot{p})
}
