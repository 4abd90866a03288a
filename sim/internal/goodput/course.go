package goodput

import (
	"math"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// round is the time after which sums are rounded, as in the authors' program.
const round = time.Minute

// jobProgress is how a job advances: it implements [sim.Course], and what the policies optimus and pollux ask for.
type jobProgress struct {
	*application
	job     *sim.Job
	cluster *sim.Cluster
	batch   int   // 0: the job chooses it
	layout  []int // how many GPUs it has on each node, in the order of ranks; nil: it waits
	gpus    int

	at, until          sim.Time
	current, projected state // at these times; then is what becomes of now if nothing happens
}

// state is where a job is.
type state struct {
	epoch    int
	progress float64
	launch   float64 // seconds until it goes on
	split    split
	observed noise    // of its gradients, last
	peakGPUs int      // GPUs that it has run with
	end      sim.Time // 0: it goes on
}

// Place implements [sim.Course].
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

// project finds out what will be at the end of the round.
func (c *jobProgress) project() {
	c.until = (c.at/round + 1) * round
	c.projected = c.after(c.until - c.at)
}

// Advance implements [sim.Course].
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

// Next implements [sim.Course]. A job with less than half a second left ends now, as times are whole seconds; but who looks now sees it run.
func (c *jobProgress) Next(sim.Time) sim.Time {
	switch {
	case c.gpus == 0:
		return sim.Never
	case c.projected.end > 0:
		return max(c.projected.end, c.at+1)
	}
	return c.until
}

// after is where the job is when it has been on its GPUs for another time, of which whole seconds count.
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

// rate is how much progress the job makes in a second. The job sees its gradients.
func (c *jobProgress) rate(s *state) float64 {
	batch := c.gpus * s.split.local * s.split.accum
	s.observed, s.peakGPUs = c.noise(batch, s.epoch), max(s.peakGPUs, c.gpus)
	return s.observed.gain(float64(batch)/float64(c.minBatch())) / c.steps.forLayout(c.layout, s.split.local).accumulated(s.split)
}

// chooseBatch shares the job's batch among its GPUs, or the best one if the job may choose.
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

// Remaining implements [sim.Course].
func (c *jobProgress) Remaining() sim.Time {
	return sim.Time(c.RemainingSeconds(c.job.GPUs) * float64(time.Second))
}

// RemainingSeconds is how many seconds the job would still run with that many GPUs in the best place, and the batch size that it was submitted with.
func (c *jobProgress) RemainingSeconds(gpus int) float64 {
	return c.packedStepTime(c.job.Batch, gpus) * c.stepsLeft(c.job.Batch, c.current.epoch)
}

// MaxGPUs is with how many GPUs the job can do.
func (c *jobProgress) MaxGPUs() int {
	if c.singleGPU {
		return 1
	}
	return max(1, c.job.Batch/c.minLocal)
}

// Adapt lets the job choose its batch size from now on, and again whenever another one is better.
func (c *jobProgress) Adapt() {
	if c.batch = 0; c.singleGPU {
		c.batch = c.maxBatch()
	}
}

// ScaleLimit is with how many GPUs the job knows what to expect: twice as many as it has run with.
func (c *jobProgress) ScaleLimit() int {
	if c.singleGPU {
		return 1
	}
	return max(1, min(2*c.current.peakGPUs, c.maxBatch()/c.minLocal))
}

// Goodput is how much progress the job expects to make in a second with that many GPUs in the best place. It expects as much of other nodes as of
// its own until it has run on several, and as much of every GPU until it has run.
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
