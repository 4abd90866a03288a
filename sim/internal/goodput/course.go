package goodput

import (
	"math"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// round is the time after which sums are rounded, as in the authors' program.
const round = time.Minute

// course is how a job advances: it implements [sim.Course], and what the policies optimus and pollux ask for.
type course struct {
	*application
	job     *sim.Job
	cluster *sim.Cluster
	batch   int   // 0: the job chooses it
	place   []int // how many GPUs it has on each node, in the order of ranks; nil: it waits
	gpus    int

	at, until sim.Time
	now, then state // at these times; then is what becomes of now if nothing happens
}

// state is where a job is.
type state struct {
	epoch    int
	progress float64
	launch   float64 // seconds until it goes on
	split    split
	seen     noise    // of its gradients, last
	most     int      // GPUs that it has run with
	end      sim.Time // 0: it goes on
}

// Place implements [sim.Course].
func (c *course) Place(now sim.Time, on []sim.GPU, launch sim.Time) {
	if c.gpus > 0 {
		c.now = c.after(now - c.at)
	}
	c.at, c.place, c.gpus = now, nil, len(on)
	for _, s := range c.cluster.Spots(on) {
		c.place = append(c.place, s.GPUs)
	}
	if c.gpus > 0 {
		c.now.launch = math.Ceil(launch.Seconds())
		c.choose(&c.now)
		c.look()
	}
}

// look finds out what will be at the end of the round.
func (c *course) look() {
	c.until = (c.at/round + 1) * round
	c.then = c.after(c.until - c.at)
}

// Advance implements [sim.Course].
func (c *course) Advance(now sim.Time) (end sim.Time, ended bool) {
	if c.then.end > 0 && now >= c.Next(now) {
		return c.then.end, true
	}
	if now >= c.until {
		c.now, c.at = c.then, c.until
		c.look()
	}
	return 0, false
}

// Next implements [sim.Course]. A job with less than half a second left ends now, as times are whole seconds; but who looks now sees it run.
func (c *course) Next(sim.Time) sim.Time {
	switch {
	case c.gpus == 0:
		return sim.Never
	case c.then.end > 0:
		return max(c.then.end, c.at+1)
	}
	return c.until
}

// after is where the job is when it has been on its GPUs for another time, of which whole seconds count.
func (c *course) after(t time.Duration) state {
	s, seconds := c.now, math.Floor(t.Seconds())
	passed := min(s.launch, seconds)
	s.launch -= passed
	seconds -= passed
	for seconds > 0 && s.end == 0 {
		rate, next := c.rate(&s), c.progress(s.epoch+1)
		if more := rate * seconds; s.progress+more < next {
			s.progress += more
			seconds = 0
		} else {
			part := min(math.RoundToEven((next-s.progress)/rate), seconds)
			passed += part
			seconds -= part
			s.progress = next
			if s.epoch++; s.epoch == c.epochs {
				s.end = c.at + time.Duration(passed)*time.Second
			}
		}
		c.choose(&s)
	}
	return s
}

// rate is how much progress the job makes in a second. The job sees its gradients.
func (c *course) rate(s *state) float64 {
	batch := c.gpus * s.split.local * s.split.times
	s.seen, s.most = c.noise(batch, s.epoch), max(s.most, c.gpus)
	return s.seen.gain(float64(batch)/float64(c.smallest())) / c.steps.in(c.place, s.split.local).with(s.split)
}

// choose shares the job's batch among its GPUs, or the best one if the job may choose.
func (c *course) choose(s *state) {
	batch := c.batch
	if batch == 0 {
		if s.most > 0 {
			s.split, _ = c.best(size{len(c.place), c.gpus}, s.seen)
			return
		}
		batch = max(c.smallest(), c.minLocal*c.gpus)
	}
	s.split = c.share(float64(batch), c.gpus, batch > c.smallest())
}

// Remaining implements [sim.Course].
func (c *course) Remaining() sim.Time {
	return sim.Time(c.Takes(c.job.GPUs) * float64(time.Second))
}

// Takes is how many seconds the job would still run with that many GPUs in the best place, and the batch size that it was submitted with.
func (c *course) Takes(gpus int) float64 {
	return c.packed(c.job.Batch, gpus) * c.left(c.job.Batch, c.now.epoch)
}

// Most is with how many GPUs the job can do.
func (c *course) Most() int {
	if c.alone {
		return 1
	}
	return max(1, c.job.Batch/c.minLocal)
}

// Adapt lets the job choose its batch size from now on, and again whenever another one is better.
func (c *course) Adapt() {
	if c.batch = 0; c.alone {
		c.batch = c.largest()
	}
}

// Reach is with how many GPUs the job knows what to expect: twice as many as it has run with.
func (c *course) Reach() int {
	if c.alone {
		return 1
	}
	return max(1, min(2*c.now.most, c.largest()/c.minLocal))
}

// Goodput is how much progress the job expects to make in a second with that many GPUs in the best place. It expects as much of other nodes as of
// its own until it has run on several, and as much of every GPU until it has run.
func (c *course) Goodput(gpus int) float64 {
	if c.now.most == 0 {
		return float64(gpus)
	}
	on := size{1, min(gpus, c.largest()/c.minLocal)}
	if c.now.most > c.node {
		on.nodes = len(fewest(on.gpus, c.node))
	}
	_, rate := c.best(on, c.now.seen)
	return rate
}
