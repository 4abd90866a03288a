package sim

import (
	"cmp"
	"math"
	"math/bits"
	"strconv"
	"time"

	"github.com/ringo-ccl/ringo/placement"
)

// Time is a simulated duration, or an instant measured from the start of the simulation.
type Time = time.Duration

// Never is a Time later than any event.
const Never Time = math.MaxInt64

// Job is the immutable description of a training job.
type Job struct {
	ID     int    // unique within a simulation
	Name   string // identifier in the trace, if it differs from ID
	User   string
	Model  string // name of the model being trained; optional
	Submit Time
	GPUs   int // number of GPUs requested
	// Min and Max bound the GPU count of an elastic job. Each defaults to GPUs.
	Min, Max int
	// Duration is the run time on the requested number of GPUs with the ideal placement. It is also
	// the measure of the job's work.
	Duration Time
	Priority float64 // larger values mean higher priority
	// Steps is the number of training steps and Batch the global batch size. Both are optional.
	Steps, Batch int
	// Bytes is the AllReduce size per step; zero means no communication. Step is the compute time
	// per step. Overlap is the fraction of the AllReduce, in [0, 1], that can overlap computation.
	Bytes   float64
	Step    Time
	Overlap float64
	// GPUsPerPod is the size of the job's pods, which share no memory with each other. It must divide
	// GPUs. Zero means that all ranks on a node share memory.
	GPUsPerPod int
	// CPUs and MemoryGB are the host resources reserved per GPU. The job runs only where they fit.
	CPUs, MemoryGB float64
	// CPUUsage is the number of CPUs per GPU that the job keeps busy at full speed. It defaults to
	// CPUs. Usage beyond the reservation competes for the node's spare CPUs, and the job slows down
	// in proportion to its shortage.
	CPUUsage float64
	// ProportionalSpeed, if positive, lets the job run with less than CPUs and MemoryGB. It is the
	// job's relative speed with a GPU-proportional share of its node, which is the most that the job
	// then gets without [Decision.Grants].
	ProportionalSpeed float64
	// Speeds, if non-nil, is the job's relative speed by [Node.Type] and overrides [Node.Speed]. The
	// job cannot use other types.
	Speeds map[string]float64
	// AllowedNodes, if non-nil, holds the names of the only nodes that the job can use, such as those of
	// its partition. Jobs may share the map.
	AllowedNodes map[string]bool
	// Nodes is the number of nodes requested, or 0 for any. Schedulers may ignore it.
	Nodes int
	// Switches, if positive, is the most racks that the job accepts until it has waited for SwitchWait, as
	// with sbatch --switches. A SwitchWait of 0 means the scheduler's limit. Only the slurm policy applies them.
	Switches   int
	SwitchWait Time
	// Limit, if positive, is the time limit. The job is killed after holding GPUs for that long. A
	// failure resets the clock.
	Limit Time
	// Cancel, if positive, is the time at which the job is canceled, whether queued or running.
	Cancel Time
	// Checkpoint is the amount of work between checkpoints. A failure loses the work done since the
	// last one; if Checkpoint is zero, it loses none. Jobs also checkpoint when preempted or moved.
	Checkpoint Time
	// Loss is the job's loss curve. If it is zero, policies that need one assume their own.
	Loss LossCurve
	// Command is the shell command that each rank of a real job runs. Simulations ignore it.
	Command string

	traffic *placement.Job // see SetTraffic; nil unless it has groups
}

// SetTraffic takes the communication of j from a description, such as the result of [placement.Measure]. The
// description must be valid, and must not change afterward. Its constraints, such as Require, are not used.
//
// Bytes, Step and Overlap then summarize it as one AllReduce. That summary applies only at sizes for which the
// description does not hold; see [placement.Job.FixedSize].
func (j *Job) SetTraffic(description *placement.Job) {
	stepSeconds := min(description.StepS, Never.Seconds()/2) // a longer step could overflow Time
	j.Bytes = description.BytesPerStep()
	j.Step = Time(stepSeconds * float64(time.Second))
	j.Overlap = description.Overlap

	j.traffic = nil
	if len(description.Groups) > 0 {
		j.traffic = description
	}
}

// LacksDuration reports whether the job's work is given only as steps or a batch size. Such a job
// can be simulated only with a [Progress] model.
func (j *Job) LacksDuration() bool {
	return j.Duration == 0 && (j.Steps > 0 || j.Batch > 0)
}

// Label returns the job's name, or its ID if it has no name.
func (j *Job) Label() string { return cmp.Or(j.Name, strconv.Itoa(j.ID)) }

// MinGPUs returns the smallest number of GPUs the job can run on.
func (j *Job) MinGPUs() int {
	if j.Min > 0 {
		return j.Min
	}
	return j.GPUs
}

// MaxGPUs returns the largest number of GPUs the job can use.
func (j *Job) MaxGPUs() int { return max(j.Max, j.GPUs) }

// JobState is the runtime state of a submitted job. Schedulers must not modify it.
//
// A job goes through these states. Each transition is labeled with the type of its [Event]:
//
//	submit  +---------+ ----- start -----> +---------+ ---+
//	------> | waiting |                    | running |    | start (a migration)
//	        +---------+ <--- stop, fail -- +---------+ <--+
//	             |                              |
//	             | cancel       +-------+       | end, cancel
//	             +------------> | ended | <-----+
//	                            +-------+
//
// A [Submitter] causes submit, and the scheduler's decisions cause start and stop. A job ends when it
// completes or reaches its time limit. A [Change] causes fail or cancel, and [Job.Cancel] causes
// cancel. For a real job, a [Report] can also cause fail, cancel or end, the last even while the
// job is waiting.
type JobState struct {
	*Job
	// Alloc holds the job's GPUs, indexed by rank. It is nil unless the job is running.
	Alloc []GPU
	// Since is the time of the job's arrival or of the last change to Alloc.
	Since Time
	// Started is the time of the first start, or -1 if the job has not started.
	Started Time
	// Preemptions counts how often the job was requeued, including after failures. Migrations
	// counts how often it was moved or resized.
	Preemptions, Migrations int
	// Ended reports whether the job completed, timed out or was canceled, possibly while queued.
	Ended bool
	// Speed is the relative speed set by the scheduler; see [Decision].
	Speed float64

	now     *Time       // the simulation's clock
	seq     int         // position in submission order
	version int         // incremented to invalidate queued events
	grants  []Resources // see Decision.Grants
	updated bool        // the job is in simulation.updated

	runTime         Time // run time accumulated before Since
	gpuTime         Time // GPU time accumulated before Since
	failedAfter     Time // run time at the last failure
	networkOverhead Time // GPU time lost relative to the ideal placement

	// Work is measured in the units of Job.Duration.
	done   Time // work completed before rateSince
	saved  Time // work completed when the job last started
	target Time // work at which the job completes

	rateSince Time     // start of the interval to which rate applies; in the future during Decision.Delay
	rate      Rate     // baseRate scaled by Speed and nodeSpeed
	baseRate  Rate     // rate given by the cost model
	nodeSpeed float64  // see simulation.nodeSpeed
	progress  Progress // if non-nil, replaces the rates

	firstLoss, lastLoss float64 // see ReportedLoss
}

// Waiting reports whether the job has no GPUs.
func (j *JobState) Waiting() bool { return j.Alloc == nil }

// RunTime returns the total time for which the job has held GPUs.
func (j *JobState) RunTime() Time {
	if j.Waiting() {
		return j.runTime
	}
	return j.runTime + *j.now - j.Since
}

// GPUTime returns the job's attained service: its run time weighted by its GPU count. It saturates
// at 146 years.
func (j *JobState) GPUTime() Time {
	if j.Waiting() {
		return j.gpuTime
	}
	sinceChange := scale(*j.now-j.Since, int64(len(j.Alloc)), 1, roundDown)
	return min(j.gpuTime+sinceChange, Never/2)
}

// WaitTime returns the total time the job has spent queued.
func (j *JobState) WaitTime() Time { return *j.now - j.Submit - j.RunTime() }

// Done returns the completed portion of Duration.
func (j *JobState) Done() Time {
	if j.Waiting() || *j.now <= j.rateSince {
		return j.done
	}
	atCurrentRate := scale(*j.now-j.rateSince, j.rate.Work, j.rate.Time, roundDown)
	return min(j.target, j.done+atCurrentRate)
}

// Remaining returns the remaining run time with the ideal placement.
func (j *JobState) Remaining() Time {
	if j.progress != nil {
		return j.progress.Remaining()
	}
	return j.Duration - j.Done()
}

// Progress returns the job's progress model, or nil if it has none.
func (j *JobState) Progress() Progress { return j.progress }

// Slowdown returns the inverse of the job's current rate. It returns 1 if the job is waiting, has a
// rate of zero, or has a [Progress] model instead of a rate.
func (j *JobState) Slowdown() float64 {
	if j.Waiting() || j.rate.Work == 0 {
		return 1
	}
	return float64(j.rate.Time) / float64(j.rate.Work)
}

// Deadline returns the time at which the job reaches its time limit if it runs from now on, or
// Never if it has no limit.
func (j *JobState) Deadline() Time {
	if j.Limit <= 0 {
		return Never
	}
	sinceFailure := j.RunTime() - j.failedAfter
	return *j.now + j.Limit - sinceFailure
}

// endTime returns the time at which the job completes at its current rate.
func (j *JobState) endTime() Time {
	if j.rate.Work <= 0 {
		return Never
	}
	// Rounding up ensures that Done has reached the target at that time.
	return j.rateSince + scale(j.target-j.done, j.rate.Time, j.rate.Work, roundUp)
}

// useEstimate replaces j's progress model with a fixed amount of remaining work.
func (j *JobState) useEstimate(work Time, costs CostModel) {
	job := *j.Job // the original simulation still uses j.Job
	job.Duration = work
	job.Steps = 0
	job.Batch = 0

	j.Job = &job
	j.progress = nil
	j.done = 0
	j.target = work
	j.rateSince = max(j.rateSince, *j.now)
	if !j.Waiting() {
		j.baseRate = costs.Rate(j)
		j.rate = j.baseRate
	}
}

// Progress is a progress model for a job whose speed varies during training.
type Progress interface {
	// Place sets the job's allocation; nil stops the job. Training resumes after the launch delay.
	Place(now Time, alloc []GPU, launch Time)
	// Advance updates the model to now and reports whether, and when, the job completed.
	Advance(now Time) (end Time, ended bool)
	// Next returns the time of the next call to Advance, or Never if the job is waiting.
	Next(now Time) Time
	// Remaining estimates the remaining run time on the requested number of GPUs.
	Remaining() Time
}

// Rate is a job's speed, expressed as the fraction Work/Time. A job with rate 1 completes in
// [Job.Duration].
type Rate struct{ Work, Time int64 }

// scaled returns r multiplied by factor. It first expands the fraction to minimize rounding error.
func (r Rate) scaled(factor float64) Rate {
	expansion := (1 << 62) / max(r.Work, r.Time)
	r.Work *= expansion
	r.Time *= expansion

	// Neither term has room to grow, so one of them shrinks.
	if factor > 1 {
		r.Time = int64(float64(r.Time) / factor)
	} else {
		r.Work = int64(float64(r.Work) * factor)
	}
	return r
}

// rounding is the direction in which scale rounds.
type rounding uint8

const (
	roundDown rounding = iota
	roundUp
)

// scale returns t*num/den. It uses a 128-bit product and saturates at Never/2.
func scale(t Time, num, den int64, round rounding) Time {
	if num == den {
		return t
	}

	hi, lo := bits.Mul64(uint64(t), uint64(num))
	if hi >= uint64(den) { // the quotient does not fit in 64 bits
		return Never / 2
	}
	quotient, remainder := bits.Div64(hi, lo, uint64(den))
	if round == roundUp && remainder > 0 {
		quotient++
	}
	return Time(min(quotient, uint64(Never/2)))
}
