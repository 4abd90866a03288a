package allocate

import (
	"cmp"
	"errors"
	"math"
	"slices"

	"gonum.org/v1/gonum/floats"
	"gonum.org/v1/gonum/mat"
)

// The linear programs have one variable per job and GPU type, and jobs are coupled only by the
// capacity of each type. They are therefore solved by Dantzig-Wolfe decomposition (1960). Given
// dual prices for the GPU types, a pricing subproblem proposes an allocation. The simplex method
// finds the best convex combination of the proposals. The master problem has one row per GPU type
// and one convexity row, regardless of the number of jobs.

// epsilon is the numerical tolerance. Objective values are scaled to about 1.
const epsilon = 1e-12

// column is a column of the master problem: a proposed allocation or a slack variable.
type column struct {
	shares Shares // nil for a slack variable
	value  float64
	usage  []float64 // GPUs used per type, followed by the convexity coefficient
}

// A pricer returns the optimal allocation for the given GPU prices and its value in [0, 1].
type pricer func(prices []float64) (x Shares, value float64)

// solve returns the optimal feasible allocation and its objective value, using column generation.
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

// enteringColumn returns the next column to enter the basis and its reduced cost.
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

// combine returns the weighted sum of the columns' allocations.
func (p *Problem) combine(columns []column, weights []float64) Shares {
	sum := p.zeroShares()
	for c := range columns {
		for i, x := range columns[c].shares {
			floats.AddScaled(sum[i], max(0, weights[c]), x)
		}
	}
	return sum
}

func (p *Problem) zeroShares() Shares {
	x := make(Shares, len(p.Jobs))
	for i := range x {
		x[i] = make([]float64, len(p.GPUs))
	}
	return x
}

// vertex is a point on the lower convex hull of a job's cost as a function of its speed.
type vertex struct {
	gpuType int // -1 for the origin, where the job is idle
	speed   float64
	cost    float64
	slope   float64 // slope of the edge from the previous vertex
}

// lowerHull returns the vertices in order of increasing speed. The cheapest way to reach a speed
// between two vertices is to time-share their GPU types.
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

// equalSpeedPricer returns a pricer that gives all jobs the same normalized speed, which is also
// the objective value. speeds is indexed by job and type, and scaled so that the slowest job's best
// speed is 1.
func (p *Problem) equalSpeedPricer(speeds [][]float64) pricer {
	// Total cost is piecewise linear in speed. Its slope increases by slopeDelta at each
	// breakpoint.
	type breakpoint struct{ speed, slopeDelta float64 }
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
