package sim

import (
	"slices"

	"gonum.org/v1/gonum/stat"
)

// JobResult holds the metrics of a completed job.
type JobResult struct {
	*Job
	Start, End  Time // first start and completion
	TotalWait   Time // time without GPUs, before the first start and after preemptions
	GPUTime     Time // attained service
	Preemptions int
	Nodes       int // number of nodes in the final allocation
	// Slowdown is the ratio of the GPU time used to the GPU time needed with the ideal placement.
	Slowdown float64
	// TimedOut reports whether the job was killed at its time limit.
	TimedOut bool
}

// JCT returns the job completion time: the time from submission to completion.
func (jr *JobResult) JCT() Time { return jr.End - jr.Submit }

// Wait returns the queueing delay: the time from submission to the first start.
func (jr *JobResult) Wait() Time { return jr.Start - jr.Submit }

// Result is the output of a simulation.
type Result struct {
	// Jobs lists the jobs that completed or timed out, sorted by ID.
	Jobs []JobResult
	// Incomplete lists the other submitted jobs, sorted by ID. Their End is the time at which they were
	// canceled or the simulation stopped, and so is the Start of those that never started. Only Job, Start, End
	// and GPUTime are set.
	Incomplete []JobResult
	Canceled   int // number of canceled jobs
	// RedoneGPUSeconds is the work lost to failures, as GPU time with ideal placements.
	RedoneGPUSeconds float64
	GPUs             int // cluster size
	End              Time
	// GPUSeconds is the total allocated GPU time. LostGPUSeconds is the portion lost to
	// communication beyond that of ideal placements. They are floats because a year on a large
	// cluster overflows Time.
	GPUSeconds, LostGPUSeconds float64
	// Preemptions counts those decided by the scheduler. Unlike [JobResult.Preemptions], it excludes
	// failures.
	Preemptions    int
	SchedulerCalls int
}

// add records the metrics of j, which completed or timed out and has not been retired yet.
func (r *Result) add(s *simulation, j *JobState, end Time, timedOut bool) {
	s.updateProgress(j)
	jr := JobResult{
		Job:         j.Job,
		Start:       j.Started,
		End:         end,
		TotalWait:   j.WaitTime(),
		GPUTime:     j.GPUTime(),
		Preemptions: j.Preemptions,
		Nodes:       len(s.config.Cluster.CountByNode(j.Alloc)),
		Slowdown:    1,
		TimedOut:    timedOut,
	}
	if useful := jr.GPUTime - j.networkOverhead; useful > 0 {
		jr.Slowdown = float64(jr.GPUTime) / float64(useful)
	}

	r.LostGPUSeconds += j.networkOverhead.Seconds()
	r.Jobs = append(r.Jobs, jr)
}

// addIncomplete records the usage of j, which will not complete and has not been retired yet.
func (r *Result) addIncomplete(j *JobState, now Time) {
	jr := JobResult{Job: j.Job, Start: j.Started, End: now, GPUTime: j.GPUTime()}
	if hasStarted := j.Started >= 0; !hasStarted {
		jr.Start = now
	}
	r.Incomplete = append(r.Incomplete, jr)
}

// finish completes r when the simulation stops.
func (r *Result) finish(s *simulation) {
	r.End = s.now
	for _, j := range s.jobs {
		r.addIncomplete(j, s.now)
	}

	byID := func(a, b JobResult) int { return a.ID - b.ID }
	slices.SortFunc(r.Jobs, byID)
	slices.SortFunc(r.Incomplete, byID)
}

// Summary holds the aggregate metrics of a simulation. Times are in seconds.
type Summary struct {
	Jobs          int     `json:"jobs"`
	AvgJCT        float64 `json:"avg_jct_s"`
	MedianJCT     float64 `json:"median_jct_s"`
	P95JCT        float64 `json:"p95_jct_s"`
	P99JCT        float64 `json:"p99_jct_s"`
	AvgWait       float64 `json:"avg_wait_s"`
	AvgTotalWait  float64 `json:"avg_total_wait_s"`
	AvgIdeal      float64 `json:"avg_ideal_s"` // mean of Job.Duration
	Makespan      float64 `json:"makespan_s"`
	Preemptions   int     `json:"preemptions"`
	Canceled      int     `json:"canceled"`
	TimedOut      int     `json:"timed_out"`
	Redone        float64 `json:"redone_gpu_s"` // work lost to failures
	Utilization   float64 `json:"utilization"`
	LostToNetwork float64 `json:"lost_to_network"` // fraction of allocated GPU time
	// Unstable reports that the queue kept growing, so that the times depend on the number of jobs.
	Unstable bool `json:"unstable,omitempty"`
}

// Summary aggregates r. AvgWait is the mean queueing delay before a job's first start.
func (r *Result) Summary() Summary {
	s := Summary{
		Jobs:        len(r.Jobs),
		Makespan:    r.End.Seconds(),
		Preemptions: r.Preemptions,
		Canceled:    r.Canceled,
		Redone:      r.RedoneGPUSeconds,
	}
	if r.End > 0 {
		s.Utilization = r.GPUSeconds / (r.End.Seconds() * float64(r.GPUs))
	}
	if len(r.Jobs) == 0 {
		return s
	}

	s.Unstable = r.unstable()
	if r.GPUSeconds > 0 {
		s.LostToNetwork = r.LostGPUSeconds / r.GPUSeconds
	}

	jcts := make([]float64, len(r.Jobs))
	for i := range r.Jobs {
		jr := &r.Jobs[i]
		if jr.TimedOut {
			s.TimedOut++
		}
		jcts[i] = jr.JCT().Seconds()
		s.AvgIdeal += jr.Duration.Seconds() / float64(len(r.Jobs))
		s.AvgWait += jr.Wait().Seconds() / float64(len(r.Jobs))
		s.AvgTotalWait += jr.TotalWait.Seconds() / float64(len(r.Jobs))
	}
	s.AvgJCT = stat.Mean(jcts, nil)

	slices.Sort(jcts)
	s.MedianJCT = stat.Quantile(0.5, stat.Empirical, jcts, nil)
	s.P95JCT = stat.Quantile(0.95, stat.Empirical, jcts, nil)
	s.P99JCT = stat.Quantile(0.99, stat.Empirical, jcts, nil)
	return s
}
