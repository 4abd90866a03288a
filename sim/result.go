package sim

import (
	"slices"

	"gonum.org/v1/gonum/stat"
)

// JobResult is what became of a job.
type JobResult struct {
	*Job
	Start, End  Time // Start is the first one
	GPUTime     Time // of its GPUs
	Preemptions int
	Nodes       int // that it last ran on
	// Slowdown is how many times as long it ran as it would have in the best place.
	Slowdown float64
}

// JCT is the time from submission to end, which the literature calls job completion time.
func (o *JobResult) JCT() Time { return o.End - o.Submit }

// Result is what came out of a simulation.
type Result struct {
	// Jobs are those that have ended, in the order of their numbers.
	Jobs []JobResult
	GPUs int // of the cluster
	End  Time
	// GPUSeconds is for how many seconds GPUs had a job, all together, and Lost the part of it that the network took beyond what it takes in the
	// best places. A large cluster has more of them in a year than a Time can hold.
	GPUSeconds, LostGPUSeconds float64
	Preemptions                int
	SchedulerCalls             int // of the scheduler
}

// accumulate counts the time until at.
func (r *Result) accumulate(s *simulation, at Time) {
	if len(s.running) > 0 {
		busy := s.online.total - s.free.total
		r.GPUSeconds += (at - s.now).Seconds() * float64(busy)
	}
}

func (r *Result) add(s *simulation, a *JobState, end Time) {
	s.updateProgress(a)
	o := JobResult{Job: a.Job, Start: a.Started, End: end, GPUTime: a.GPUTime(), Preemptions: a.Preemptions, Nodes: len(s.c.Cluster.CountByNode(a.Alloc)), Slowdown: 1}
	if useful := o.GPUTime - a.networkOverhead; useful > 0 {
		o.Slowdown = float64(o.GPUTime) / float64(useful)
	}
	r.LostGPUSeconds += a.networkOverhead.Seconds()
	r.Jobs = append(r.Jobs, o)
}

func (r *Result) finish(s *simulation) {
	r.End = s.now
	slices.SortFunc(r.Jobs, func(a, b JobResult) int { return a.ID - b.ID })
}

// Summary is a Result in a few numbers. Times are in seconds.
type Summary struct {
	Jobs          int     `json:"jobs"`
	AvgJCT        float64 `json:"avg_jct_s"`
	MedianJCT     float64 `json:"median_jct_s"`
	P95JCT        float64 `json:"p95_jct_s"`
	P99JCT        float64 `json:"p99_jct_s"`
	AvgWait       float64 `json:"avg_wait_s"`
	Makespan      float64 `json:"makespan_s"`
	Preemptions   int     `json:"preemptions"`
	Utilization   float64 `json:"utilization"`
	LostToNetwork float64 `json:"lost_to_network"` // of the GPUs' busy time
}

// Summary condenses r. Wait is until the first start.
func (r *Result) Summary() Summary {
	s := Summary{Jobs: len(r.Jobs), Preemptions: r.Preemptions, Makespan: r.End.Seconds()}
	if len(r.Jobs) == 0 {
		return s
	}
	times := make([]float64, len(r.Jobs))
	for i := range r.Jobs {
		o := &r.Jobs[i]
		times[i] = o.JCT().Seconds()
		s.AvgWait += (o.Start - o.Submit).Seconds() / float64(len(r.Jobs))
	}
	s.AvgJCT = stat.Mean(times, nil)
	slices.Sort(times)
	at := func(p float64) float64 { return stat.Quantile(p, stat.Empirical, times, nil) }
	s.MedianJCT, s.P95JCT, s.P99JCT = at(0.5), at(0.95), at(0.99)
	if r.End > 0 {
		s.Utilization = r.GPUSeconds / (r.End.Seconds() * float64(r.GPUs))
	}
	if r.GPUSeconds > 0 {
		s.LostToNetwork = r.LostGPUSeconds / r.GPUSeconds
	}
	return s
}
