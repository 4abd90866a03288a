package goodput

import (
	"math"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// round is the integration interval of the Pollux simulator.
const round = time.Minute

// adaptiveBatch is the batch size of a job that tunes it.
const adaptiveBatch = 0

// jobProgress implements [sim.Progress] and the estimators used by the optimus and pollux policies.
//
// The simulation must know a job's next event in advance, so a running job is always computed one
// round ahead. Advance adopts that projection when the round ends. Place discards it, and computes
// only the part of the round that has passed.
type jobProgress struct {
	*application
	job     *sim.Job
	cluster *sim.Cluster
	batch   int   // global batch size, or adaptiveBatch
	layout  []int // GPUs per node in rank order; nil while queued
	gpus    int

	// current is the state as of at. projected is the state as of until, assuming that the
	// allocation does not change.
	at, until          sim.Time
	current, projected state
}

// state is a snapshot of a job's training progress.
type state struct {
	epoch    int     // index of the epoch in progress
	progress float64 // in steps of the smallest batch size
	launch   float64 // remaining launch delay in seconds
	split    split
	observed noise    // latest gradient statistics
	peakGPUs int      // largest GPU count used so far; 0 until the job has trained
	end      sim.Time // completion time, or 0 if unfinished
}

func (s *state) finished() bool { return s.end > 0 }

// Place implements [sim.Progress].
func (jp *jobProgress) Place(now sim.Time, alloc []sim.GPU, launch sim.Time) {
	if jp.gpus > 0 { // credit the time on the old allocation
		jp.current = jp.after(now - jp.at)
	}
	jp.at = now

	jp.gpus = len(alloc)
	jp.layout = nil
	for _, nc := range jp.cluster.CountByNode(alloc) {
		jp.layout = append(jp.layout, nc.GPUs)
	}
	if jp.gpus == 0 {
		return
	}

	jp.current.launch = math.Ceil(launch.Seconds())
	jp.current.split = jp.chooseSplit(&jp.current)
	jp.project()
}

// project computes the state at the end of the current round.
func (jp *jobProgress) project() {
	jp.until = (jp.at/round + 1) * round
	jp.projected = jp.after(jp.until - jp.at)
}

// Advance implements [sim.Progress].
func (jp *jobProgress) Advance(now sim.Time) (end sim.Time, ended bool) {
	// The projection may hold a completion that is still to come, because the simulation also calls
	// Advance at the job's time limit. For a finished projection, Next is when the completion is due.
	if jp.projected.finished() {
		completionDue := jp.Next(now)
		if now >= completionDue {
			return jp.projected.end, true
		}
	}

	if now >= jp.until {
		jp.current = jp.projected
		jp.at = jp.until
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
	case jp.projected.finished():
		return max(jp.projected.end, jp.at+time.Nanosecond)
	default:
		return jp.until
	}
}

// after returns the state after running for t, truncated to whole seconds.
func (jp *jobProgress) after(t time.Duration) state {
	s := jp.current
	secondsLeft := math.Floor(t.Seconds())

	// The launch delay passes first.
	elapsed := min(s.launch, secondsLeft)
	s.launch -= elapsed
	secondsLeft -= elapsed

	// The goodput is constant until the epoch ends, when the gradient noise changes.
	for secondsLeft > 0 && !s.finished() {
		seconds := jp.trainWithinEpoch(&s, secondsLeft)
		elapsed += seconds
		secondsLeft -= seconds
		if s.epoch == jp.epochs {
			s.end = jp.at + time.Duration(elapsed)*time.Second
		}
		s.split = jp.chooseSplit(&s)
	}
	return s
}

// trainWithinEpoch advances s by the given number of seconds, or to the start of the next epoch if
// that comes first. It returns the seconds that this takes, rounded to a whole number.
func (jp *jobProgress) trainWithinEpoch(s *state, seconds float64) float64 {
	batch := s.split.batch(jp.gpus)
	s.observed = jp.noise(batch, s.epoch)
	s.peakGPUs = max(s.peakGPUs, jp.gpus)

	stepTime := jp.steps.forLayout(jp.layout, s.split.local).accumulated(s.split)
	goodput := s.observed.gain(jp.scale(batch)) / stepTime

	epochEnd := jp.progressAtEnd(s.epoch)
	gained := goodput * seconds
	if s.progress+gained < epochEnd {
		s.progress += gained
		return seconds
	}

	needed := math.RoundToEven((epochEnd - s.progress) / goodput)
	s.progress = epochEnd
	s.epoch++
	return min(needed, seconds)
}

// chooseSplit returns the split of the fixed batch size or, for an adaptive job, of the best one.
func (jp *jobProgress) chooseSplit(s *state) split {
	if jp.batch == adaptiveBatch && s.peakGPUs > 0 {
		best, _ := jp.bestSplit(size{nodes: len(jp.layout), gpus: jp.gpus}, s.observed)
		return best
	}

	batch := jp.batch
	if batch == adaptiveBatch { // the job has not observed any gradients yet
		batch = jp.minBatchOn(jp.gpus)
	}
	scaledUp := batch > jp.minBatch()
	return jp.splitBatch(float64(batch), jp.gpus, scaledUp)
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
	return max(1, jp.maxGPUsFor(jp.job.Batch))
}

// Adapt enables batch size tuning. A model that is limited to one GPU uses its largest batch size
// instead.
func (jp *jobProgress) Adapt() {
	if jp.singleGPU {
		jp.batch = jp.maxBatch()
	} else {
		jp.batch = adaptiveBatch
	}
}

// ScaleLimit returns the largest GPU count the job may scale to, at most twice its peak so far.
func (jp *jobProgress) ScaleLimit() int {
	if jp.singleGPU {
		return 1
	}
	limit := min(2*jp.current.peakGPUs, jp.maxGPUsFor(jp.maxBatch()))
	return max(1, limit)
}

// Goodput estimates the progress per second on the given number of packed GPUs. The estimate is
// optimistic: it assumes linear scaling until the job has run, and no inter-node overhead until the
// job has outgrown one node.
func (jp *jobProgress) Goodput(gpus int) float64 {
	if jp.current.peakGPUs == 0 {
		return float64(gpus)
	}

	on := size{nodes: 1, gpus: min(gpus, jp.maxGPUsFor(jp.maxBatch()))}
	if jp.current.peakGPUs > jp.gpusPerNode {
		on.nodes = len(pack(on.gpus, jp.gpusPerNode))
	}
	_, goodput := jp.bestSplit(on, jp.current.observed)
	return goodput
}
