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
// and one convexity row, regardless of the number of jobs:
//
//	maximize    the sum over proposals k of weight[k] * value[k]
//	subject to  the sum of weight[k] * (GPUs of type t that k uses) <= GPUs[t], for each type t
//	            the sum of weight[k] <= 1
//
// Each proposal respects the limit on every job's time, so any such combination does too.

// epsilon is the numerical tolerance. Objective values are scaled to about 1.
const epsilon = 1e-12

// column is a column of the master problem: a proposed allocation or a slack variable.
type column struct {
	shares Shares // nil for a slack variable
	value  float64
	usage  []float64 // GPUs used per type, followed by the convexity coefficient
}

// slackColumn returns the column of the slack variable of one row.
func (p *Problem) slackColumn(row int) column {
	usage := make([]float64, len(p.GPUs)+1)
	usage[row] = 1
	return column{usage: usage}
}

// A pricer returns the allocation that maximizes its value minus the price of the GPUs it uses,
// regardless of capacity. It also returns that value, which is in [0, 1].
type pricer func(prices []float64) (shares Shares, value float64)

// solve returns the optimal feasible allocation and its objective value. It runs the revised simplex
// method on the master problem and generates columns as it needs them.
func (p *Problem) solve(price pricer) (Shares, float64, error) {
	const maxPivots = 10000
	rows := len(p.GPUs) + 1
	capacity := mat.NewVecDense(rows, append(slices.Clone(p.GPUs), 1))

	// Initially no job runs, and all capacity is slack.
	basis := make([]column, rows)
	for row := range basis {
		basis[row] = p.slackColumn(row)
	}

	matrix := mat.NewDense(rows, rows, nil)
	values := mat.NewVecDense(rows, nil)
	var prices, weights, direction mat.VecDense
	for range maxPivots {
		for i, c := range basis {
			matrix.SetCol(i, c.usage)
			values.SetVec(i, c.value)
		}

		// At these prices, each column of the basis costs exactly its value. With these weights, the
		// columns use exactly the capacity.
		pricesErr := prices.SolveVec(matrix.T(), values)
		weightsErr := weights.SolveVec(matrix, capacity)
		if err := errors.Join(pricesErr, weightsErr); err != nil {
			return nil, 0, err
		}

		// The basis is optimal if no column is worth more than it costs.
		entering, gain := p.enteringColumn(prices.RawVector().Data, price)
		if gain < epsilon {
			return p.combine(basis, weights.RawVector().Data), mat.Dot(values, &weights), nil
		}

		if err := direction.SolveVec(matrix, mat.NewVecDense(rows, entering.usage)); err != nil {
			return nil, 0, err
		}
		basis[leavingColumn(&weights, &direction)] = entering
	}
	return nil, 0, errNoConvergence
}

// enteringColumn returns the next column to enter the basis and its reduced cost, which is the gain
// in the objective per unit of its weight. prices has one element per row.
func (p *Problem) enteringColumn(prices []float64, price pricer) (column, float64) {
	types := len(p.GPUs)
	gpuPrices := prices[:types]

	// A negative price means that it pays to leave GPUs of that type idle.
	cheapest := floats.MinIdx(gpuPrices)
	if gpuPrices[cheapest] < -epsilon {
		return p.slackColumn(cheapest), -gpuPrices[cheapest]
	}

	shares, value := price(gpuPrices)
	usage := make([]float64, types+1)
	for i, jobShares := range shares {
		floats.AddScaled(usage[:types], p.Jobs[i].GPUs, jobShares)
	}
	usage[types] = 1
	return column{shares: shares, value: value, usage: usage}, value - floats.Dot(prices, usage)
}

// leavingColumn is the ratio test of the simplex method. Each unit of the entering column lowers the
// weights of the basis by direction. It returns the index of the weight that reaches zero first.
func leavingColumn(weights, direction *mat.VecDense) int {
	leaving := 0
	smallestRatio := math.Inf(1)
	for i := range weights.Len() {
		decrease := direction.AtVec(i)
		ratio := weights.AtVec(i) / decrease
		if decrease > epsilon && ratio < smallestRatio {
			leaving = i
			smallestRatio = ratio
		}
	}
	return leaving
}

// combine returns the weighted sum of the columns' allocations.
func (p *Problem) combine(columns []column, weights []float64) Shares {
	sum := p.zeroShares()
	for c := range columns {
		weight := max(0, weights[c]) // rounding can make it slightly negative
		for i, jobShares := range columns[c].shares {
			floats.AddScaled(sum[i], weight, jobShares)
		}
	}
	return sum
}

func (p *Problem) zeroShares() Shares {
	shares := make(Shares, len(p.Jobs))
	for i := range shares {
		shares[i] = make([]float64, len(p.GPUs))
	}
	return shares
}

// idle takes the place of a GPU type for a job that does not run.
const idle = -1

// throughputPricer returns a pricer whose value is the total throughput divided by scale. Each job
// runs all the time on its most profitable type, or not at all if every type costs more than it
// yields.
func (p *Problem) throughputPricer(scale float64) pricer {
	return func(prices []float64) (Shares, float64) {
		shares := p.zeroShares()
		value := 0.0
		for i, j := range p.Jobs {
			best := idle
			bestProfit := 0.0
			for t, rate := range j.Rates {
				profit := rate/scale - j.GPUs*prices[t]
				if profit > bestProfit {
					best = t
					bestProfit = profit
				}
			}

			if best != idle {
				shares[i][best] = 1
				value += j.Rates[best] / scale
			}
		}
		return shares, value
	}
}

// equalSpeedPricer returns a pricer that gives all jobs the same normalized speed, which is also
// the objective value. speeds is indexed by job and type, and scaled so that the slowest job's best
// speed is 1.
//
// The objective is the minimum speed, so it never pays to run one job faster than the others. What
// remains is to choose the common speed, and the cheapest way for each job to reach it.
func (p *Problem) equalSpeedPricer(speeds [][]float64) pricer {
	return func(prices []float64) (Shares, float64) {
		hulls := make([]hull, len(speeds))
		for i := range speeds {
			hulls[i] = lowerHull(speeds[i], p.Jobs[i].GPUs, prices)
		}
		speed := mostProfitableSpeed(hulls)

		shares := p.zeroShares()
		for i, h := range hulls {
			h.timeShare(speed, shares[i])
		}
		return shares, speed
	}
}

// mostProfitableSpeed returns the common speed in [0, 1] that maximizes the speed minus the total
// cost of the jobs. That cost is convex and piecewise linear in the speed, so the maximum is at the
// first breakpoint after which its slope is at least 1.
func mostProfitableSpeed(hulls []hull) float64 {
	type breakpoint struct{ speed, slopeIncrease float64 }

	// No price buys a speed above 1, so the search ends there at the latest.
	breakpoints := []breakpoint{{speed: 1, slopeIncrease: math.Inf(1)}}
	for _, h := range hulls {
		for v := 1; v < len(h); v++ {
			breakpoints = append(breakpoints, breakpoint{speed: h[v-1].speed, slopeIncrease: h[v].slope - h[v-1].slope})
		}
	}
	slices.SortFunc(breakpoints, func(a, b breakpoint) int { return cmp.Compare(a.speed, b.speed) })

	i := 0
	slope := breakpoints[0].slopeIncrease
	for slope < 1 {
		i++
		slope += breakpoints[i].slopeIncrease
	}
	return breakpoints[i].speed
}

// A hull is a job's least cost as a function of its speed. Running all the time on one GPU type is a
// point (speed, cost), and time-sharing two types reaches the line between their points. The least
// cost is therefore the lower convex hull of these points and the origin. The vertices are in order
// of increasing speed.
type hull []vertex

// vertex is a corner of a hull.
type vertex struct {
	gpuType int // idle for the origin
	speed   float64
	cost    float64
	slope   float64 // slope of the edge from the previous vertex
}

// lowerHull returns the hull of a job with the given speed on each type and GPU count. From each
// vertex, it follows the flattest edge to a faster type and, among equally flat ones, the longest.
func lowerHull(speeds []float64, gpus float64, prices []float64) hull {
	h := hull{{gpuType: idle}}
	for {
		last := h[len(h)-1]
		next := vertex{slope: math.Inf(1)}
		for t, speed := range speeds {
			if speed <= last.speed {
				continue
			}
			cost := gpus * max(0, prices[t])
			slope := max(0, (cost-last.cost)/(speed-last.speed))
			winsTie := slope == next.slope && speed > next.speed
			if slope < next.slope || winsTie {
				next = vertex{gpuType: t, speed: speed, cost: cost, slope: slope}
			}
		}

		if noFasterType := next.speed == 0; noFasterType {
			return h
		}
		h = append(h, next)
	}
}

// timeShare sets a job's shares, which must be zero, so that it reaches speed at the least cost. The
// job divides its time between the two vertices on either side of that speed.
func (h hull) timeShare(speed float64, shares []float64) {
	i := slices.IndexFunc(h, func(v vertex) bool { return v.speed >= speed })
	if i == 0 {
		return // the speed is 0
	}

	slower, faster := h[i-1], h[i]
	fraction := (speed - slower.speed) / (faster.speed - slower.speed)
	shares[faster.gpuType] = fraction
	if slower.gpuType != idle {
		shares[slower.gpuType] = 1 - fraction
	}
}
