package report

import (
	"fmt"
	"io"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"

	"github.com/ringo-ccl/ringo/sim"
)

// Usage tracks allocated and requested GPUs over time. The zero value is ready to use.
type Usage struct {
	allocated map[int]int  // GPU count by job ID
	points    []usagePoint // in time order, starting at time 0
}

// usagePoint holds the GPU counts from a time until the next point.
type usagePoint struct {
	at              sim.Time
	used, requested int
}

// Observe records an event. Use it as [sim.Config.Observe].
func (u *Usage) Observe(e sim.Event) {
	if e.Job == nil {
		return
	}
	if u.allocated == nil {
		u.allocated = map[int]int{}
		u.points = []usagePoint{{at: 0}}
	}

	point := u.points[len(u.points)-1]
	point.at = e.At
	heldBefore := u.allocated[e.Job.ID]
	switch e.Type {
	case "submit":
		point.requested += e.Job.GPUs
	case "start": // also reports a migration, so the job may already hold GPUs
		u.allocated[e.Job.ID] = len(e.GPUs)
	case "end", "cancel":
		point.requested -= e.Job.GPUs
		delete(u.allocated, e.Job.ID)
	default: // "stop" or "fail": the job returns to the queue
		delete(u.allocated, e.Job.ID)
	}

	point.used += u.allocated[e.Job.ID] - heldBefore
	u.points = append(u.points, point)
}

// maxBuckets limits the number of points per plotted line.
const maxBuckets = 500

// mean divides the run into equal buckets and returns the time-weighted mean of allocated and
// requested GPUs in each. X values are in hours.
func (u *Usage) mean() (used, requested plotter.XYs) {
	if len(u.points) == 0 {
		return nil, nil
	}
	end := u.points[len(u.points)-1].at
	bucketLength := max(1, (end+maxBuckets-1)/maxBuckets) // rounded up

	points := u.points // starts with the point in effect
	for from := sim.Time(0); from < end; from += bucketLength {
		to := min(from+bucketLength, end)

		// Integrate both counts over the bucket, one constant stretch at a time. The last point is at
		// end, so the point in effect always has a successor.
		var usedArea, requestedArea float64
		for at := from; at < to; {
			for points[1].at <= at {
				points = points[1:]
			}
			until := min(to, points[1].at)
			usedArea += float64(points[0].used) * float64(until-at)
			requestedArea += float64(points[0].requested) * float64(until-at)
			at = until
		}

		middle := (from + to).Hours() / 2
		used = append(used, plotter.XY{X: middle, Y: usedArea / float64(to-from)})
		requested = append(requested, plotter.XY{X: middle, Y: requestedArea / float64(to-from)})
	}
	return used, requested
}

// Plot writes a chart of GPU usage over time. The format is "svg" or "png".
func (u *Usage) Plot(w io.Writer, format string) error {
	p := plot.New()
	p.Title.Text = "GPU usage"
	p.X.Label.Text = "hours"
	p.Y.Label.Text = "GPUs"
	p.X.Min = 0
	p.Y.Min = 0

	used, requested := u.mean()
	curves := []struct {
		name   string
		points plotter.XYs
	}{
		{"requested", requested},
		{"allocated", used},
	}

	legend := plot.NewLegend()
	for i, curve := range curves {
		if len(curve.points) == 0 {
			continue
		}
		line, err := plotter.NewLine(curve.points)
		if err != nil {
			return fmt.Errorf("report: plot: %w", err)
		}
		line.Color = colors[i]
		line.Width = vg.Points(1.5)
		p.Add(line)
		legend.Add(curve.name, line)
	}
	return render(w, p, &legend, 4.5*vg.Inch, format)
}
