package workload

import (
	"math"
	"math/bits"
	"time"

	"gonum.org/v1/gonum/mathext/prng"

	"github.com/ringo-ccl/ringo/sim"
)

// blox generates the workload of S. Agarwal et al., "Blox: A Modular Toolkit for Deep Learning
// Schedulers", 2024. Single-GPU jobs of 10 to 24 hours arrive at spec.Load jobs per hour, and a burst
// of 4*spec.Load jobs of 10 to 60 minutes arrives every four hours. A job becomes visible only at
// the start of a scheduling round.
//
// The random numbers are those of Python's random module with seed 1, drawn in the same order as in
// Blox, so that the jobs equal those of the published traces.
func blox(spec Spec) *Trace {
	// All times are in seconds.
	const (
		minute        = 60
		hour          = 60 * minute
		roundLength   = 5 * minute
		burstInterval = 4 * hour
	)
	random := newPythonRandom(1)

	t := &Trace{Format: "synthetic"}
	add := func(visible, submit, duration int) {
		j := &sim.Job{
			ID:       len(t.Jobs),
			GPUs:     1,
			Submit:   sim.Time(submit) * time.Second,
			Duration: sim.Time(duration) * time.Second,
		}
		t.Jobs = append(t.Jobs, Arrival{At: sim.Time(visible) * time.Second, Job: j})
	}

	// The next long job is drawn ahead, and added in the first round that does not precede it.
	var nextSubmit, nextDuration int
	drawLongJob := func() {
		gapHours := -math.Log(1-random.uniform()) / spec.Load
		nextSubmit += int(math.Ceil(gapHours * 60 * 60))
		random.intBetween(0, 8) // Blox draws a model here
		nextDuration = random.intBetween(10*hour, 24*hour)
	}

	drawLongJob()
	for now := 0; len(t.Jobs) < spec.Jobs; now += roundLength {
		for nextSubmit <= now {
			add(now, nextSubmit, nextDuration)
			drawLongJob()
		}
		if now%burstInterval == 0 {
			// As in the published traces, a burst has the submission time of the next long job,
			// although it is visible before that.
			for range int(4 * spec.Load) {
				duration := random.intBetween(10*minute, hour)
				add(now, nextSubmit, duration)
			}
		}
	}

	t.Jobs = t.Jobs[:spec.Jobs] // the last round may have added too many
	return t
}

// pythonRandom generates the same numbers as Python's random module.
type pythonRandom struct {
	source *prng.MT19937
}

func newPythonRandom(seed uint32) pythonRandom {
	source := prng.NewMT19937()
	source.SeedFromKeys([]uint32{seed})
	return pythonRandom{source: source}
}

// uniform returns a number in [0, 1) with 53 random bits, like random.random.
func (p pythonRandom) uniform() float64 {
	high := p.source.Uint32() >> 5 // 27 bits
	low := p.source.Uint32() >> 6  // 26 bits
	return (float64(high)*(1<<26) + float64(low)) / (1 << 53)
}

// intBetween returns an integer in [lo, hi], like random.randint. It draws as many bits as the
// number of choices has, and repeats until the result is in range.
func (p pythonRandom) intBetween(lo, hi int) int {
	choices := hi - lo + 1
	excessBits := bits.LeadingZeros32(uint32(choices))
	for {
		offset := int(p.source.Uint32() >> excessBits)
		if offset < choices {
			return lo + offset
		}
	}
}
