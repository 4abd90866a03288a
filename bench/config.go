package bench

import (
	"time"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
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
	// below 3.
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

// Mode selects whether ranks synchronize between iterations.
type Mode string

const (
	// Throughput runs iterations back to back, as nccl-tests does.
	Throughput Mode = "throughput"
	// Latency puts a barrier before each iteration, as the OSU benchmarks do.
	Latency Mode = "latency"
)

// describe returns the description of m in the table header.
func (m Mode) describe() string {
	if m == Latency {
		return "barrier before each iteration"
	}
	return "no barrier between iterations"
}

// point is one row of the benchmark. TotalLen and Count of its Layout are the size and count
// columns; both are zero for a barrier.
type point struct {
	schedule.Layout
	typ reduce.Type // zero for a barrier
	op  reduce.Op   // zero for collectives that do not reduce
}

// points returns the rows in table order. Sizes are rounded down to a whole number of elements per
// block. Sizes that become duplicates and operators not defined for a type are skipped.
func (c *Config) points(ranks int) (list []*point) {
	for _, collective := range c.Collectives {
		p := point{Layout: collective.layout(ranks, c.Root)}
		if collective == Barrier {
			list = append(list, &p)
			continue
		}
		for _, p.typ = range c.Types {
			for _, p.op = range c.operators(p.Collective, p.typ) {
				list = append(list, c.series(p)...)
			}
		}
	}
	return list
}

// operators returns the configured operators defined for t, or a single zero Op if the collective
// does not reduce.
func (c *Config) operators(of schedule.Collective, t reduce.Type) (ops []reduce.Op) {
	if !of.Reduces() {
		return []reduce.Op{{}}
	}
	for _, op := range c.Ops {
		if op.Supports(t) {
			ops = append(ops, op)
		}
	}
	return ops
}

// series returns a copy of p for each size.
func (c *Config) series(p point) (list []*point) {
	p.Elem, p.Count = p.typ.Size(), 1
	unit := p.TotalLen()
	for _, size := range c.Sizes.List() {
		next := p
		next.Count = size / unit
		if len(list) == 0 || list[len(list)-1].Count != next.Count {
			list = append(list, &next)
		}
	}
	return list
}

// root returns the root rank, or -1 if the collective has none.
func (p *point) root() int {
	if !p.Collective.Rooted() {
		return -1
	}
	return p.Root
}

func (p *point) typeName() string {
	if p.typ.Size() == 0 {
		return "none"
	}
	return p.typ.String()
}

func (p *point) opName() string {
	if !p.op.Valid() {
		return "none"
	}
	return p.op.String()
}

// work estimates the cost of one iteration in bytes, counting the fixed latency as 64 KiB.
func (p *point) work() int { return 64<<10 + p.TotalLen() }
