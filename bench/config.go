package bench

import (
	"time"

	"github.com/ringo-ccl/ringo/reduce"
)

// fullIterationsUpTo is the size in bytes above which iteration counts are scaled down, keeping the
// total bytes per row roughly constant.
const fullIterationsUpTo = 64 << 20

// Config describes a benchmark run. It must be identical on all ranks, except for Device.
type Config struct {
	Collectives []Collective
	Types       []reduce.Type
	Ops         []reduce.Op // operators not defined for a type are skipped
	Sizes       Sizes
	// Root is the root rank of rooted collectives.
	Root int
	// Iterations and WarmUp are the numbers of timed and warm-up iterations per measurement. Both
	// are scaled down above 64 MiB unless Exact is set.
	Iterations, WarmUp int
	Exact              bool
	// Budget, if nonzero, is the approximate time limit for the timed iterations of one
	// measurement. Warm-up gets an additional quarter of it. The budget never reduces either count
	// below 3. The programs in bench/peers use the same rule.
	Budget time.Duration
	// Check validates every element of one extra call after each timed loop.
	Check bool
	Mode  Mode
	// Memory selects how buffers are allocated. The default is Registered.
	Memory MemoryKind
	// Device, if non-nil, allocates the buffers in place of the host.
	Device reduce.Device
	// Rewrite models an application that uses its buffers: each rank rewrites its input and enters
	// a barrier before every iteration (untimed), and reads the result afterward (timed).
	Rewrite bool
	// Stages reports the time per pipeline stage of the in-place iterations. The group must collect
	// statistics.
	Stages bool
	// Repeats is the number of extra, shorter passes over all rows at the end of the run. They
	// provide the samples for arbench compare.
	Repeats int
	// Percentiles lists additional percentiles of the in-place iteration times to report.
	Percentiles []Percentile
	// Seed seeds the input data.
	Seed uint64
}

// iterations returns the numbers of timed and warm-up iterations for p.
func (c *Config) iterations(p *point) (timed, warmUp int) {
	if c.Exact {
		return c.Iterations, c.WarmUp
	}
	return scaleIterations(c.Iterations, p.TotalLen(), 2), scaleIterations(c.WarmUp, p.TotalLen(), 1)
}

// scaleIterations reduces n for sizes above fullIterationsUpTo, but not below floor.
func scaleIterations(n, size, floor int) int {
	if size <= fullIterationsUpTo {
		return n
	}
	return max(min(n, floor), int(float64(n)*fullIterationsUpTo/float64(size)))
}

// Work returns the total work of a run on the given number of ranks, including warm-up, in the
// units passed to [Reporter.Iteration]. It is intended for progress bars.
func (c *Config) Work(ranks int) int {
	n := 0
	for _, p := range c.points(ranks) {
		timed, warmUp := c.iterations(p)
		n += 2 * (timed + warmUp + c.Repeats*c.repeatIterations(p)) * p.work()
	}
	return n
}

// largest returns the largest message size of the run in bytes.
func (c *Config) largest(ranks int) int {
	n := 0
	for _, p := range c.points(ranks) {
		n = max(n, p.TotalLen())
	}
	return n
}
