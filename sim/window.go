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

// submitted returns all jobs that were submitted, whether or not they have completed.
func (r *Result) submitted() []JobResult { return slices.Concat(r.Jobs, r.Incomplete) }

// bounds returns the period that w stands for. r must have jobs.
func (r *Result) bounds(w Window) period {
	first, last := Never, Time(0)
	for _, j := range r.submitted() {
		first = min(first, j.Submit)
		last = max(last, j.Submit)
	}

	length := float64(last - first)
	return period{
		from: first + Time(w.From*length),
		to:   last - Time((1-w.To)*length),
	}
}

// SummaryOf is like [Result.Summary], but covers only the jobs submitted within w. Utilization is the
// mean over the window, with each job's GPU time spread evenly from its first start to its end. It includes
// the incomplete jobs. Makespan, Canceled, Redone and Unstable describe the whole run.
func (r *Result) SummaryOf(w Window) Summary {
	if w == WholeRun || len(r.Jobs)+len(r.Incomplete) == 0 {
		return r.Summary()
	}

	p := r.bounds(w)
	s := r.submittedWithin(p).Summary()
	s.Unstable = r.unstable()
	if p.to > p.from {
		s.Utilization = r.utilizationWithin(p)
	}
	return s
}

// submittedWithin returns a copy of r whose jobs, preemptions and GPU times cover only the jobs that
// were submitted within p.
func (r *Result) submittedWithin(p period) *Result {
	part := *r
	part.Jobs = nil
	part.Preemptions = 0
	part.GPUSeconds = 0
	part.LostGPUSeconds = 0

	for _, j := range r.Jobs {
		if j.Submit < p.from || j.Submit > p.to {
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

// utilizationWithin returns the fraction of the GPU time within p that any job used.
func (r *Result) utilizationWithin(p period) float64 {
	used := 0.0
	for _, j := range r.submitted() {
		started := period{from: j.Start, to: j.End}
		used += j.GPUTime.Seconds() * started.fractionWithin(p)
	}
	available := (p.to - p.from).Seconds() * float64(r.GPUs)
	return min(1, used/available)
}

// A period is the time between two instants.
type period struct{ from, to Time }

// fractionWithin returns the fraction of p that lies within other.
func (p period) fractionWithin(other period) float64 {
	overlap := max(0, min(p.to, other.to)-max(p.from, other.from))
	length := max(p.to-p.from, 1)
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
	for q := range demand {
		quarter := r.bounds(Window{From: float64(q) / 4, To: float64(q+1) / 4})
		for i := range r.Jobs {
			j := &r.Jobs[i]
			unfinished := period{from: j.Submit, to: j.End}
			demand[q] += float64(j.GPUs) * quarter.fractionWithin(unfinished)
		}
	}

	rising := slices.IsSorted(demand[:])
	second, last := demand[1], demand[3]
	return rising && last > 2*float64(r.GPUs) && last > 1.5*second
}
