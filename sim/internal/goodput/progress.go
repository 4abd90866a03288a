package goodput

import (
	"math"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// round is the integration interval of the Pollux simulator.
const round = time.Minute

// jobProgress implements [sim.Progress] and the estimators used by the optimus and pollux policies.
type jobProgress struct {
	*application
	job     *sim.Job
	cluster *sim.Cluster
	batch   int   // global batch size, or 0 if adaptive
	layout  []int // GPUs per node in rank order; nil while queued
	gpus    int

	// current is the state as of at. projected is the state as of until, assuming that the
	// allocation does not change.
	at, until          sim.Time
	current, projected state
}

// state is a snapshot of a job's training progress.
type state struct {
	epoch    int
	progress float64
	launch   float64 // remaining launch delay in seconds
	split    split
	observed noise    // latest gradient statistics
	peakGPUs int      // largest GPU count used so far
	end      sim.Time // completion time, or 0 if unfinished
}

// Place implements [sim.Progress].
func (jp *jobProgress) Place(now sim.Time, alloc []sim.GPU, launch sim.Time) {
	if jp.gpus > 0 {
		jp.current = jp.after(now - jp.at)
	}
	jp.at, jp.layout, jp.gpus = now, nil, len(alloc)
	for _, nc := range jp.cluster.CountByNode(alloc) {
		jp.layout = append(jp.layout, nc.GPUs)
	}
	if jp.gpus > 0 {
		jp.current.launch = math.Ceil(launch.Seconds())
		jp.chooseBatch(&jp.current)
		jp.project()
	}
}

// project computes the state at the end of the current round.
func (jp *jobProgress) project() {
	jp.until = (jp.at/round + 1) * round
	jp.projected = jp.after(jp.until - jp.at)
}

// Advance implements [sim.Progress].
func (jp *jobProgress) Advance(now sim.Time) (end sim.Time, ended bool) {
	if jp.projected.end > 0 && now >= jp.Next(now) {
		return jp.projected.end, true
	}
	if now >= jp.until {
		jp.current, jp.at = jp.projected, jp.until
		jp.project()
	}
	return 0, false
}

// Next implements [sim.Progress]. A completion time can round down to the current instant. The
// event is then delayed by 1 ns so that a scheduling pass at this instant still sees the job.
func (jp *jobProgress) Next(sim.Time) sim.Time {
	switch {
	case jp.gpus == 0:
		return sim.Never
	case jp.projected.end > 0:
		return max(jp.projected.end, jp.at+1)
	}
	return jp.until
}

// after returns the state after running for t, truncated to whole seconds.
func (jp *jobProgress) after(t time.Duration) state {
	s, seconds := jp.current, math.Floor(t.Seconds())
	elapsed := min(s.launch, seconds)
	s.launch -= elapsed
	seconds -= elapsed
	for seconds > 0 && s.end == 0 {
		rate, next := jp.rate(&s), jp.progress(s.epoch+1)
		if more := rate * seconds; s.progress+more < next {
			s.progress += more
			seconds = 0
		} else {
			part := min(math.RoundToEven((next-s.progress)/rate), seconds)
			elapsed += part
			seconds -= part
			s.progress = next
			if s.epoch++; s.epoch == jp.epochs {
				s.end = jp.at + time.Duration(elapsed)*time.Second
			}
		}
		jp.chooseBatch(&s)
	}
	return s
}

// rate returns the job's progress per second and updates s.observed and s.peakGPUs.
func (jp *jobProgress) rate(s *state) float64 {
	batch := jp.gpus * s.split.local * s.split.accum
	s.observed, s.peakGPUs = jp.noise(batch, s.epoch), max(s.peakGPUs, jp.gpus)
	return s.observed.gain(float64(batch)/float64(jp.minBatch())) / jp.steps.forLayout(jp.layout, s.split.local).accumulated(s.split)
}

// chooseBatch sets s.split for the fixed batch size or, for an adaptive job, the best one.
func (jp *jobProgress) chooseBatch(s *state) {
	batch := jp.batch
	if batch == 0 {
		if s.peakGPUs > 0 {
			s.split, _ = jp.best(size{len(jp.layout), jp.gpus}, s.observed)
			return
		}
		batch = max(jp.minBatch(), jp.minLocal*jp.gpus)
	}
	s.split = jp.splitBatch(float64(batch), jp.gpus, batch > jp.minBatch())
}

// Remaining implements [sim.Progress].
func (jp *jobProgress) Remaining() sim.Time {
	return sim.Time(jp.RemainingSeconds(jp.job.GPUs) * float64(time.Second))
}

// RemainingSeconds estimates the remaining run time on the given number of packed GPUs, using the
// submitted batch size.
func (jp *jobProgress) RemainingSeconds(gpus int) float64 {
	return jp.packedStepTime(jp.job.Batch, gpus) * jp.stepsLeft(jp.job.Batch, jp.current.epoch)
}

// MaxGPUs returns the largest number of GPUs the job can use at its submitted batch size.
func (jp *jobProgress) MaxGPUs() int {
	if jp.singleGPU {
		return 1
	}
	return max(1, jp.job.Batch/jp.minLocal)
}

// Adapt enables batch size tuning.
func (jp *jobProgress) Adapt() {
	if jp.batch = 0; jp.singleGPU {
		jp.batch = jp.maxBatch()
	}
}

// ScaleLimit returns the largest GPU count the job may scale to, at most twice its peak so far.
func (jp *jobProgress) ScaleLimit() int {
	if jp.singleGPU {
		return 1
	}
	return max(1, min(2*jp.current.peakGPUs, jp.maxBatch()/jp.minLocal))
}

// Goodput estimates the progress per second on the given number of packed GPUs. The estimate is
// optimistic: it assumes linear scaling until the job has run, and no inter-node overhead until the
// job has outgrown one node.
func (jp *jobProgress) Goodput(gpus int) float64 {
	if jp.current.peakGPUs == 0 {
		return float64(gpus)
	}
	on := size{1, min(gpus, jp.maxBatch()/jp.minLocal)}
	if jp.current.peakGPUs > jp.gpusPerNode {
		on.nodes = len(pack(on.gpus, jp.gpusPerNode))
	}
	_, rate := jp.best(on, jp.current.observed)
	return rate
}
