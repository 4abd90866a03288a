package sim

import (
	"math"
	"math/bits"
	"time"
)

// Time is how long after the beginning of the simulation something is.
type Time = time.Duration

// Never is later than everything.
const Never Time = math.MaxInt64

// Job is a job as it was submitted.
type Job struct {
	ID     int // of the trace; each job has its own
	User   string
	Model  string // what it trains, for costs that know it
	Submit Time
	GPUs   int // that it asks for
	// Min and Max are with how few and how many GPUs an elastic job can do; 0: with GPUs only.
	Min, Max int
	// Duration is how long the job runs on GPUs of its own, in the best place of an empty cluster.
	Duration Time
	Priority float64 // more is more urgent
	// Steps and Batch are how many steps the job takes, and how many samples in each, for costs that know its Model; 0: Work says it.
	Steps, Batch int
	// Bytes is what each step all-reduces, and Step how long it computes; 0: nobody knows. Overlap is the share of AllReduce, from 0 to 1,
	// that can run while the job computes.
	Bytes   float64
	Step    Time
	Overlap float64
	// CPUs and MemoryGB are what each GPU wants beside it; 0: nothing.
	CPUs, MemoryGB float64
	// ProportionalSpeed is how fast the job goes with only the same part of a node's CPUs and memory as of its GPUs, of how fast with all that it
	// wants; 0: as fast as there is less of them.
	ProportionalSpeed float64
}

// MinGPUs and Most are the limits of how many GPUs the job can use.
func (j *Job) MinGPUs() int {
	if j.Min > 0 {
		return j.Min
	}
	return j.GPUs
}

// MaxGPUs is the largest number of GPUs that the job can use.
func (j *Job) MaxGPUs() int { return max(j.Max, j.GPUs) }

// JobState is a job that has arrived. Schedulers read it; the simulation alone changes it.
type JobState struct {
	*Job
	// Alloc is the job's GPUs by rank, nil while it waits.
	Alloc []GPU
	// Since is when it got these, or began to wait.
	Since Time
	// Started is when it first ran, -1 before.
	Started Time
	// Preemptions is how often it lost its GPUs before its end, and Moves how often it got others instead.
	Preemptions, Migrations int
	Ended                   bool
	// Speed is how fast the scheduler lets it go with what it has beside GPUs, of what it could; see [Decision].
	Speed float64

	now             *Time
	seq             int  // in the order of submission
	runTime         Time // with GPUs, before Since
	gpuTime         Time // the same times the number of GPUs
	done            Time // work, at from
	target          Time // so much of it will be done
	rateSince       Time // since when it goes at its pace
	rate            Rate // with Share
	baseRate        Rate // without
	networkOverhead Time // of its GPUs, that the network took
	version         int  // of its next event
	progress        Progress
}

// Rate is work by time.
type Rate struct{ Work, Time int64 }

// scaled is such a part of p, up to 1, as exactly as numbers can say it.
func (p Rate) scaled(share float64) Rate {
	k := (1 << 62) / max(p.Work, p.Time)
	return Rate{int64(float64(p.Work*k) * share), p.Time * k}
}

// Progress is how a job advances that is not described by Work alone.
type Progress interface {
	// Place tells it which GPUs the job has from now on, and for how long it cannot go on there.
	Place(now Time, alloc []GPU, launch Time)
	// Advance brings it up to now. It says when the job has ended, if it has.
	Advance(now Time) (end Time, ended bool)
	// Next is when it wants to be advanced again; Never while the job waits.
	Next(now Time) Time
	// Remaining is how long the job would still run with the GPUs that it asks for.
	Remaining() Time
}

// Waiting says that the job has no GPUs.
func (a *JobState) Waiting() bool { return a.Alloc == nil }

// RunTime is for how long the job has had GPUs.
func (a *JobState) RunTime() Time {
	if a.Waiting() {
		return a.runTime
	}
	return a.runTime + *a.now - a.Since
}

// GPUTime is its GPUs' time.
func (a *JobState) GPUTime() Time {
	if a.Waiting() {
		return a.gpuTime
	}
	return a.gpuTime + (*a.now-a.Since)*Time(len(a.Alloc))
}

// WaitTime is for how long it has been without GPUs, in all.
func (a *JobState) WaitTime() Time { return *a.now - a.Submit - a.RunTime() }

// Done is how much of Work is done.
func (a *JobState) Done() Time {
	if a.Waiting() || *a.now <= a.rateSince {
		return a.done
	}
	return min(a.target, a.done+scale(*a.now-a.rateSince, a.rate.Work, a.rate.Time, false))
}

// Remaining is how much of Work is left.
func (a *JobState) Remaining() Time {
	if a.progress != nil {
		return a.progress.Remaining()
	}
	return a.Duration - a.Done()
}

// Progress is how the job advances, if its costs say so, else nil.
func (a *JobState) Progress() Progress { return a.progress }

// Slowdown is how many times as long a step takes on the job's GPUs as in the best place. It is 1 while it waits.
func (a *JobState) Slowdown() float64 {
	if a.Waiting() || a.rate.Work == 0 {
		return 1
	}
	return float64(a.rate.Time) / float64(a.rate.Work)
}

// endTime is when the job will have done its work at its pace.
func (a *JobState) endTime() Time {
	if a.rate.Work <= 0 {
		return Never
	}
	return a.rateSince + scale(a.target-a.done, a.rate.Time, a.rate.Work, true)
}

// scale is t·by/per without rounding in between, rounded down or up.
func scale(t Time, num, den int64, up bool) Time {
	if num == den {
		return t
	}
	hi, lo := bits.Mul64(uint64(t), uint64(num))
	if hi >= uint64(den) {
		return Never / 2
	}
	q, r := bits.Div64(hi, lo, uint64(den))
	if up && r > 0 {
		q++
	}
	return Time(min(q, uint64(Never/2)))
}
