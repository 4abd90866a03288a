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
func (c *jobProgress) Place(now sim.Time, alloc []sim.GPU, launch sim.Time) {
	if c.gpus > 0 {
		c.current = c.after(now - c.at)
	}
	c.at, c.layout, c.gpus = now, nil, len(alloc)
	for _, s := range c.cluster.CountByNode(alloc) {
		c.layout = append(c.layout, s.GPUs)
	}
	if c.gpus > 0 {
		c.current.launch = math.Ceil(launch.Seconds())
		c.chooseBatch(&c.current)
		c.project()
	}
}

// project computes the state at the end of the current round.
func (c *jobProgress) project() {
	c.until = (c.at/round + 1) * round
	c.projected = c.after(c.until - c.at)
}

// Advance implements [sim.Progress].
func (c *jobProgress) Advance(now sim.Time) (end sim.Time, ended bool) {
	if c.projected.end > 0 && now >= c.Next(now) {
		return c.projected.end, true
	}
	if now >= c.until {
		c.current, c.at = c.projected, c.until
		c.project()
	}
	return 0, false
}

// Next implements [sim.Progress]. A completion time can round down to the current instant. The
// event is then delayed by 1 ns so that a scheduling pass at this instant still sees the job.
func (c *jobProgress) Next(sim.Time) sim.Time {
	switch {
	case c.gpus == 0:
		return sim.Never
	case c.projected.end > 0:
		return max(c.projected.end, c.at+1)
	}
	return c.until
}

// after returns the state after running for t, truncated to whole seconds.
func (c *jobProgress) after(t time.Duration) state {
	s, seconds := c.current, math.Floor(t.Seconds())
	elapsed := min(s.launch, seconds)
	s.launch -= elapsed
	seconds -= elapsed
	for seconds > 0 && s.end == 0 {
		rate, next := c.rate(&s), c.progress(s.epoch+1)
		if more := rate * seconds; s.progress+more < next {
			s.progress += more
			seconds = 0
		} else {
			part := min(math.RoundToEven((next-s.progress)/rate), seconds)
			elapsed += part
			seconds -= part
			s.progress = next
			if s.epoch++; s.epoch == c.epochs {
				s.end = c.at + time.Duration(elapsed)*time.Second
			}
		}
		c.chooseBatch(&s)
	}
	return s
}

// rate returns the job's progress per second and updates s.observed and s.peakGPUs.
func (c *jobProgress) rate(s *state) float64 {
	batch := c.gpus * s.split.local * s.split.accum
	s.observed, s.peakGPUs = c.noise(batch, s.epoch), max(s.peakGPUs, c.gpus)
	return s.observed.gain(float64(batch)/float64(c.minBatch())) / c.steps.forLayout(c.layout, s.split.local).accumulated(s.split)
}

// chooseBatch sets s.split for the fixed batch size or, for an adaptive job, the best one.
func (c *jobProgress) chooseBatch(s *state) {
	batch := c.batch
	if batch == 0 {
		if s.peakGPUs > 0 {
			s.split, _ = c.best(size{len(c.layout), c.gpus}, s.observed)
			return
		}
		batch = max(c.minBatch(), c.minLocal*c.gpus)
	}
	s.split = c.splitBatch(float64(batch), c.gpus, batch > c.minBatch())
}

// Remaining implements [sim.Progress].
func (c *jobProgress) Remaining() sim.Time {
	return sim.Time(c.RemainingSeconds(c.job.GPUs) * float64(time.Second))
}

// RemainingSeconds estimates the remaining run time on the given number of packed GPUs, using the
// submitted batch size.
func (c *jobProgress) RemainingSeconds(gpus int) float64 {
	return c.packedStepTime(c.job.Batch, gpus) * c.stepsLeft(c.job.Batch, c.current.epoch)
}

// MaxGPUs returns the largest number of GPUs the job can use at its submitted batch size.
func (c *jobProgress) MaxGPUs() int {
	if c.singleGPU {
		return 1
	}
	return max(1, c.job.Batch/c.minLocal)
}

// Adapt enables batch size tuning.
func (c *jobProgress) Adapt() {
	if c.batch = 0; c.singleGPU {
		c.batch = c.maxBatch()
	}
}

// ScaleLimit returns the largest GPU count the job may scale to, at most twice its peak so far.
func (c *jobProgress) ScaleLimit() int {
	if c.singleGPU {
		return 1
	}
	return max(1, min(2*c.current.peakGPUs, c.maxBatch()/c.minLocal))
}

// Goodput estimates the progress per second on the given number of packed GPUs. The estimate is
// optimistic: it assumes linear scaling until the job has run, and no inter-node overhead until the
// job has outgrown one node.
func (c *jobProgress) Goodput(gpus int) float64 {
	if c.current.peakGPUs == 0 {
		return float64(gpus)
	}
	on := size{1, min(gpus, c.maxBatch()/c.minLocal)}
	if c.current.peakGPUs > c.gpusPerNode {
		on.nodes = len(pack(on.gpus, c.gpusPerNode))
	}
	_, rate := c.best(on, c.current.observed)
	return rate
}
