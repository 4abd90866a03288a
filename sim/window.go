package sim

import "slices"

// A Window selects jobs by submission time. From and To are fractions of the period from the first
// to the last submission.
type Window struct {
	From float64 `json:"from"`
	To   float64 `json:"to"`
}

var (
	// WholeRun selects all jobs.
	WholeRun = Window{From: 0, To: 1}
	// SteadyState omits the first jobs, which find the cluster empty, and the last ones, which do not
	// compete with later arrivals.
	SteadyState = Window{From: 0.2, To: 0.9}
)

// bounds returns the times that w stands for. r must have jobs.
func (r *Result) bounds(w Window) (from, to Time) {
	first, last := Never, Time(0)
	for i := range r.Jobs {
		first = min(first, r.Jobs[i].Submit)
		last = max(last, r.Jobs[i].Submit)
	}

	period := float64(last - first)
	from = first + Time(w.From*period)
	to = last - Time((1-w.To)*period)
	return from, to
}

// SummaryOf is like [Result.Summary], but covers only the jobs submitted within w. Utilization is the
// mean over the window, with each job's GPU time spread evenly from its first start to its end.
// Makespan, Canceled, Redone and Unstable describe the whole run.
func (r *Result) SummaryOf(w Window) Summary {
	if w == WholeRun || len(r.Jobs) == 0 {
		return r.Summary()
	}

	from, to := r.bounds(w)
	s := r.submittedWithin(from, to).Summary()
	s.Unstable = r.unstable()
	if to > from {
		s.Utilization = r.utilizationWithin(from, to)
	}
	return s
}

// submittedWithin returns a copy of r whose jobs, preemptions and GPU times cover only the jobs that
// were submitted between from and to.
func (r *Result) submittedWithin(from, to Time) *Result {
	part := *r
	part.Jobs = nil
	part.Preemptions = 0
	part.GPUSeconds = 0
	part.LostGPUSeconds = 0

	for _, j := range r.Jobs {
		if j.Submit < from || j.Submit > to {
			continue
		}
		gpuSeconds := j.GPUTime.Seconds()
		part.Jobs = append(part.Jobs, j)
		part.Preemptions += j.Preemptions
		part.GPUSeconds += gpuSeconds
		part.LostGPUSeconds += gpuSeconds * (1 - 1/j.Slowdown)
	}
	return &part
}

// utilizationWithin returns the fraction of the GPU time between from and to that any job used.
func (r *Result) utilizationWithin(from, to Time) float64 {
	used := 0.0
	for _, j := range r.Jobs {
		used += j.GPUTime.Seconds() * covered(j.Start, j.End, from, to)
	}
	available := (to - from).Seconds() * float64(r.GPUs)
	return min(1, used/available)
}

// covered returns the fraction of the interval from start to end that lies between from and to.
func covered(start, end, from, to Time) float64 {
	overlap := max(0, min(end, to)-max(start, from))
	length := max(end-start, 1)
	return float64(overlap) / float64(length)
}

// unstable reports whether the backlog kept growing while jobs arrived. The mean number of GPUs that
// unfinished jobs request must rise in every quarter of that period, and end at more than twice the
// cluster size and 1.5 times its value in the second quarter. Linear growth gives a factor of 2.3.
func (r *Result) unstable() bool {
	const minJobs = 100 // fewer are a batch rather than a queue
	if len(r.Jobs) < minJobs {
		return false
	}

	var demand [4]float64
	for quarter := range demand {
		from, to := r.bounds(Window{From: float64(quarter) / 4, To: float64(quarter+1) / 4})
		for i := range r.Jobs {
			j := &r.Jobs[i]
			// The fraction of the quarter during which j was queued or running.
			unfinished := covered(from, to, j.Submit, j.End)
			demand[quarter] += float64(j.GPUs) * unfinished
		}
	}

	rising := slices.IsSorted(demand[:])
	second, last := demand[1], demand[3]
	return rising && last > 2*float64(r.GPUs) && last > 1.5*second
}
