package sim

import (
	"slices"

	"gonum.org/v1/gonum/stat"
)

// Outcome is what became of a job.
type Outcome struct {
	*Job
	Start, End Time // Start is the first one
	Served     Time // of its GPUs
	Stops      int
	Nodes      int // that it last ran on
	// Slowdown is how many times as long it ran as it would have in the best place.
	Slowdown float64
}

// Turnaround is the time from submission to end, which the literature calls job completion time.
func (o *Outcome) Turnaround() Time { return o.End - o.Submit }

// Result is what came out of a simulation.
type Result struct {
	// Jobs are those that have ended, in the order of their numbers.
	Jobs []Outcome
	GPUs int // of the cluster
	End  Time
	// Busy is for how many seconds GPUs had a job, all together, and Lost the part of it that the network took beyond what it takes in the
	// best places. A large cluster has more of them in a year than a Time can hold.
	Busy, Lost  float64
	Preemptions int
	Turns       int // of the scheduler
}

// pass counts the time until at.
func (r *Result) pass(s *simulation, at Time) {
	if len(s.running) > 0 {
		busy := s.there.total - s.room.total
		r.Busy += (at - s.now).Seconds() * float64(busy)
	}
}

func (r *Result) add(s *simulation, a *Active, end Time) {
	s.settle(a)
	o := Outcome{Job: a.Job, Start: a.Started, End: end, Served: a.Served(), Stops: a.Stops, Nodes: len(s.c.Cluster.Spots(a.On)), Slowdown: 1}
	if useful := o.Served - a.wasted; useful > 0 {
		o.Slowdown = float64(o.Served) / float64(useful)
	}
	r.Lost += a.wasted.Seconds()
	r.Jobs = append(r.Jobs, o)
}

func (r *Result) finish(s *simulation) {
	r.End = s.now
	slices.SortFunc(r.Jobs, func(a, b Outcome) int { return a.ID - b.ID })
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
		times[i] = o.Turnaround().Seconds()
		s.AvgWait += (o.Start - o.Submit).Seconds() / float64(len(r.Jobs))
	}
	s.AvgJCT = stat.Mean(times, nil)
	slices.Sort(times)
	at := func(p float64) float64 { return stat.Quantile(p, stat.Empirical, times, nil) }
	s.MedianJCT, s.P95JCT, s.P99JCT = at(0.5), at(0.95), at(0.99)
	if r.End > 0 {
		s.Utilization = r.Busy / (r.End.Seconds() * float64(r.GPUs))
	}
	if r.Busy > 0 {
		s.LostToNetwork = r.Lost / r.Busy
	}
	return s
}
