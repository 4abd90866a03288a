package allocate

import (
	"cmp"
	"errors"
	"math"
	"slices"

	"gonum.org/v1/gonum/floats"
	"gonum.org/v1/gonum/mat"
)

// A program has a variable for each job and type of GPU, and only the few types tie the jobs together. So it is solved by columns, as G. Dantzig
// and P. Wolfe proposed in 1960: for given prices of GPUs, each job finds its best shares alone, and the simplex method mixes such proposals
// until no prices bring a better one. Its matrix has a row for each type, and one more, however many jobs there are.

// epsilon is less than any number that matters: values are about 1.
const epsilon = 1e-12

// column is a proposal, or GPUs of one type that stay free.
type column struct {
	shares Shares // nil: GPUs that stay free
	value  float64
	usage  []float64 // GPUs, by type; behind them 1 for a proposal, else 0
}

// pricer returns the best shares for prices of a GPU of each type, and what they are worth, from 0 to 1.
type pricer func(prices []float64) (x Shares, value float64)

// solve finds the shares that are worth the most of those for which there are enough GPUs.
func (p *Problem) solve(price pricer) (Shares, float64, error) {
	types := len(p.GPUs)
	basis := make([]column, types+1)
	for i := range basis {
		basis[i].usage = make([]float64, types+1)
		basis[i].usage[i] = 1
	}
	capacity := mat.NewVecDense(types+1, append(slices.Clone(p.GPUs), 1))
	matrix, values := mat.NewDense(types+1, types+1, nil), mat.NewVecDense(types+1, nil)
	var prices, weights, change mat.VecDense
	for range 10000 {
		for i, c := range basis {
			matrix.SetCol(i, c.usage)
			values.SetVec(i, c.value)
		}
		if err := errors.Join(prices.SolveVec(matrix.T(), values), weights.SolveVec(matrix, capacity)); err != nil {
			return nil, 0, err
		}
		next, gain := p.enteringColumn(prices.RawVector().Data, price)
		if gain < epsilon {
			return p.combine(basis, weights.RawVector().Data), mat.Dot(values, &weights), nil
		}
		if err := change.SolveVec(matrix, mat.NewVecDense(types+1, next.usage)); err != nil {
			return nil, 0, err
		}
		leaving, least := 0, math.Inf(1)
		for i := range basis {
			if c := change.AtVec(i); c > epsilon && weights.AtVec(i)/c < least {
				leaving, least = i, weights.AtVec(i)/c
			}
		}
		basis[leaving] = next
	}
	return nil, 0, errNoConvergence
}

// enteringColumn finds a column that is worth more than it costs, and how much more.
func (p *Problem) enteringColumn(prices []float64, price pricer) (c column, gain float64) {
	types := len(p.GPUs)
	c.usage = make([]float64, types+1)
	if t := floats.MinIdx(prices[:types]); prices[t] < -epsilon {
		c.usage[t] = 1
		return c, -prices[t]
	}
	c.shares, c.value = price(prices[:types])
	for i, x := range c.shares {
		floats.AddScaled(c.usage[:types], p.Jobs[i].GPUs, x)
	}
	c.usage[types] = 1
	return c, c.value - floats.Dot(prices, c.usage)
}

// combine adds up so much of each column's shares.
func (p *Problem) combine(columns []column, weights []float64) Shares {
	sum := p.zeroShares()
	for c := range columns {
		for i, x := range columns[c].shares {
			floats.AddScaled(sum[i], max(0, weights[c]), x)
		}
	}
	return sum
}

// zeroShares is no share for anybody.
func (p *Problem) zeroShares() Shares {
	x := make(Shares, len(p.Jobs))
	for i := range x {
		x[i] = make([]float64, len(p.GPUs))
	}
	return x
}

// vertex is a speed that a job has on GPUs of one type, where no mixture of others gives it that speed for less.
type vertex struct {
	gpuType int // the type; -1: the job waits
	speed   float64
	cost    float64
	slope   float64 // of the cost, from the corner before
}

// lowerHull lists them, the slowest first. Between two of them, the cheapest way to a speed is a part of the time on each.
func lowerHull(speeds []float64, gpus float64, prices []float64) []vertex {
	list := []vertex{{gpuType: -1}}
	for {
		last, next := list[len(list)-1], vertex{slope: math.Inf(1)}
		for t, speed := range speeds {
			if speed <= last.speed {
				continue
			}
			cost := gpus * max(0, prices[t])
			slope := max(0, (cost-last.cost)/(speed-last.speed))
			if slope < next.slope || slope == next.slope && speed > next.speed {
				next = vertex{t, speed, cost, slope}
			}
		}
		if next.speed == 0 {
			return list
		}
		list = append(list, next)
	}
}

// equalSpeedPricer proposes shares that give all jobs the same speed, and this is what they are worth. speeds are by job and type; the fastest type of
// the slowest job has 1.
func (p *Problem) equalSpeedPricer(speeds [][]float64) pricer {
	type breakpoint struct{ speed, slopeDelta float64 } // from that speed on, the cost of all jobs together rises by so much more
	return func(prices []float64) (Shares, float64) {
		hulls, breakpoints := make([][]vertex, len(speeds)), []breakpoint{{1, math.Inf(1)}}
		for i := range speeds {
			hulls[i] = lowerHull(speeds[i], p.Jobs[i].GPUs, prices)
			for c := 1; c < len(hulls[i]); c++ {
				breakpoints = append(breakpoints, breakpoint{hulls[i][c-1].speed, hulls[i][c].slope - hulls[i][c-1].slope})
			}
		}
		slices.SortFunc(breakpoints, func(a, b breakpoint) int { return cmp.Compare(a.speed, b.speed) })
		slope, best := 0.0, 0
		for slope = breakpoints[0].slopeDelta; slope < 1; slope += breakpoints[best].slopeDelta {
			best++
		}
		speed := breakpoints[best].speed
		x := p.zeroShares()
		for i, hull := range hulls {
			c := slices.IndexFunc(hull, func(c vertex) bool { return c.speed >= speed })
			if c == 0 {
				continue
			}
			fraction := (speed - hull[c-1].speed) / (hull[c].speed - hull[c-1].speed)
			x[i][hull[c].gpuType] = fraction
			if hull[c-1].gpuType >= 0 {
				x[i][hull[c-1].gpuType] = 1 - fraction
			}
		}
		return x, speed
	}
}
