package bench

import (
	"time"

	"github.com/ringo-ccl/ringo/reduce"
)

// fullIterationsUpTo is the size in bytes above which fewer iterations are
// timed, so that a row moves about as many bytes as one of this size.
const fullIterationsUpTo = 64 << 20

// Config says what a run measures. It is the same on all ranks.
type Config struct {
	Collectives []Collective
	Types       []reduce.Type
	Ops         []reduce.Op // for each type, those that are defined for it
	Sizes       Sizes
	// Root is the rank at which collectives that have one begin or end.
	Root int
	// Iterations are timed and WarmUp are not, for each row and placement; unless
	// Exact is set there are fewer of both above 64 MiB.
	Iterations, WarmUp int
	Exact              bool
	// Budget, if not 0, is about how long a row and placement may take: there are
	// no more timed iterations than fit into it, and no more warm-up ones than fit
	// into a quarter of it, but at least 3 of each. The peers' programs in
	// bench/peers follow the same rule.
	Budget time.Duration
	// Check compares every element of the result after each timed loop.
	Check bool
	Mode  Mode
	// Memory is the kind of the buffers. Default: Registered.
	Memory MemoryKind
	// Device is where the buffers lie instead, if it is not nil.
	Device reduce.Device
	// Rewrite has owners write their input before each timed iteration, which a barrier
	// precedes, and read their result within it.
	Rewrite bool
	// Stages reports how the messages of in-place iterations spent their time, if the
	// group measures it.
	Stages bool
	// Repeats is how often every row is measured again, with fewer iterations, after the
	// last one: what package compare judges by.
	Repeats int
	// Percentiles are reported of each row's in-place iterations.
	Percentiles []Percentile
	// Seed chooses the input data.
	Seed uint64
}

// iterations is how many timed and untimed iterations p gets.
func (c *Config) iterations(p *point) (timed, warmUp int) {
	if c.Exact {
		return c.Iterations, c.WarmUp
	}
	return scaleIterations(c.Iterations, p.TotalLen(), 2), scaleIterations(c.WarmUp, p.TotalLen(), 1)
}

// scaleIterations reduces n for sizes above fullIterationsUpTo, but not below least.
func scaleIterations(n, size, floor int) int {
	if size <= fullIterationsUpTo {
		return n
	}
	return max(min(n, floor), int(float64(n)*fullIterationsUpTo/float64(size)))
}

// Work is the work of the whole run on ranks ranks, timed or not: what a progress bar
// counts to. Its unit is that of Watcher.Iteration.
func (c *Config) Work(ranks int) int {
	n := 0
	for _, p := range c.points(ranks) {
		timed, warmUp := c.iterations(p)
		n += 2 * (timed + warmUp + c.Repeats*c.repeatIterations(p)) * p.work()
	}
	return n
}

// largest is the size in bytes of the largest array of the run.
func (c *Config) largest(ranks int) int {
	n := 0
	for _, p := range c.points(ranks) {
		n = max(n, p.TotalLen())
	}
	return n
}
