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
	// Work is how long the job runs on GPUs of its own, in the best place of an empty cluster.
	Work     Time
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
	// Proportional is how fast the job goes with only the same part of a node's CPUs and memory as of its GPUs, of how fast with all that it
	// wants; 0: as fast as there is less of them.
	Proportional float64
}

// Fewest and Most are the limits of how many GPUs the job can use.
func (j *Job) Fewest() int {
	if j.Min > 0 {
		return j.Min
	}
	return j.GPUs
}

// Most is the largest number of GPUs that the job can use.
func (j *Job) Most() int { return max(j.Max, j.GPUs) }

// Active is a job that has arrived. Schedulers read it; the simulation alone changes it.
type Active struct {
	*Job
	// On is the job's GPUs by rank, nil while it waits.
	On []GPU
	// Since is when it got these, or began to wait.
	Since Time
	// Started is when it first ran, -1 before.
	Started Time
	// Stops is how often it lost its GPUs before its end, and Moves how often it got others instead.
	Stops, Moves int
	Ended        bool
	// Share is how fast the scheduler lets it go with what it has beside GPUs, of what it could; see [Decision].
	Share float64

	now     *Time
	number  int  // in the order of submission
	ran     Time // with GPUs, before Since
	served  Time // the same times the number of GPUs
	done    Time // work, at from
	until   Time // so much of it will be done
	from    Time // since when it goes at its pace
	pace    Pace // with Share
	alone   Pace // without
	wasted  Time // of its GPUs, that the network took
	version int  // of its next event
	course  Course
}

// Pace is work by time.
type Pace struct{ Work, Time int64 }

// part is such a part of p, up to 1, as exactly as numbers can say it.
func (p Pace) part(share float64) Pace {
	k := (1 << 62) / max(p.Work, p.Time)
	return Pace{int64(float64(p.Work*k) * share), p.Time * k}
}

// Course is how a job advances that is not described by Work alone.
type Course interface {
	// Place tells it which GPUs the job has from now on, and for how long it cannot go on there.
	Place(now Time, on []GPU, launch Time)
	// Advance brings it up to now. It says when the job has ended, if it has.
	Advance(now Time) (end Time, ended bool)
	// Next is when it wants to be advanced again; Never while the job waits.
	Next(now Time) Time
	// Remaining is how long the job would still run with the GPUs that it asks for.
	Remaining() Time
}

// Waits says that the job has no GPUs.
func (a *Active) Waits() bool { return a.On == nil }

// Attained is for how long the job has had GPUs.
func (a *Active) Attained() Time {
	if a.Waits() {
		return a.ran
	}
	return a.ran + *a.now - a.Since
}

// Served is its GPUs' time.
func (a *Active) Served() Time {
	if a.Waits() {
		return a.served
	}
	return a.served + (*a.now-a.Since)*Time(len(a.On))
}

// Waited is for how long it has been without GPUs, in all.
func (a *Active) Waited() Time { return *a.now - a.Submit - a.Attained() }

// Done is how much of Work is done.
func (a *Active) Done() Time {
	if a.Waits() || *a.now <= a.from {
		return a.done
	}
	return min(a.until, a.done+scale(*a.now-a.from, a.pace.Work, a.pace.Time, false))
}

// Remaining is how much of Work is left.
func (a *Active) Remaining() Time {
	if a.course != nil {
		return a.course.Remaining()
	}
	return a.Work - a.Done()
}

// Course is how the job advances, if its costs say so, else nil.
func (a *Active) Course() Course { return a.course }

// Slowdown is how many times as long a step takes on the job's GPUs as in the best place. It is 1 while it waits.
func (a *Active) Slowdown() float64 {
	if a.Waits() || a.pace.Work == 0 {
		return 1
	}
	return float64(a.pace.Time) / float64(a.pace.Work)
}

// end is when the job will have done its work at its pace.
func (a *Active) end() Time {
	if a.pace.Work <= 0 {
		return Never
	}
	return a.from + scale(a.until-a.done, a.pace.Time, a.pace.Work, true)
}

// scale is t·by/per without rounding in between, rounded down or up.
func scale(t Time, by, per int64, up bool) Time {
	if by == per {
		return t
	}
	hi, lo := bits.Mul64(uint64(t), uint64(by))
	if hi >= uint64(per) {
		return Never / 2
	}
	q, r := bits.Div64(hi, lo, uint64(per))
	if up && r > 0 {
		q++
	}
	return Time(min(q, uint64(Never/2)))
}
