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

// tiny is less than any number that matters: values are about 1.
const tiny = 1e-12

// column is a proposal, or GPUs of one type that stay free.
type column struct {
	shares Shares // nil: GPUs that stay free
	value  float64
	takes  []float64 // GPUs, by type; behind them 1 for a proposal, else 0
}

// proposer returns the best shares for prices of a GPU of each type, and what they are worth, from 0 to 1.
type proposer func(prices []float64) (x Shares, value float64)

// mix finds the shares that are worth the most of those for which there are enough GPUs.
func (p *Problem) mix(propose proposer) (Shares, float64, error) {
	types := len(p.GPUs)
	basis := make([]column, types+1)
	for i := range basis {
		basis[i].takes = make([]float64, types+1)
		basis[i].takes[i] = 1
	}
	there := mat.NewVecDense(types+1, append(slices.Clone(p.GPUs), 1))
	matrix, values := mat.NewDense(types+1, types+1, nil), mat.NewVecDense(types+1, nil)
	var prices, parts, change mat.VecDense
	for range 10000 {
		for i, c := range basis {
			matrix.SetCol(i, c.takes)
			values.SetVec(i, c.value)
		}
		if err := errors.Join(prices.SolveVec(matrix.T(), values), parts.SolveVec(matrix, there)); err != nil {
			return nil, 0, err
		}
		next, gain := p.enter(prices.RawVector().Data, propose)
		if gain < tiny {
			return p.blend(basis, parts.RawVector().Data), mat.Dot(values, &parts), nil
		}
		if err := change.SolveVec(matrix, mat.NewVecDense(types+1, next.takes)); err != nil {
			return nil, 0, err
		}
		leaves, least := 0, math.Inf(1)
		for i := range basis {
			if c := change.AtVec(i); c > tiny && parts.AtVec(i)/c < least {
				leaves, least = i, parts.AtVec(i)/c
			}
		}
		basis[leaves] = next
	}
	return nil, 0, errSlow
}

// enter finds a column that is worth more than it costs, and how much more.
func (p *Problem) enter(prices []float64, propose proposer) (c column, gain float64) {
	types := len(p.GPUs)
	c.takes = make([]float64, types+1)
	if t := floats.MinIdx(prices[:types]); prices[t] < -tiny {
		c.takes[t] = 1
		return c, -prices[t]
	}
	c.shares, c.value = propose(prices[:types])
	for i, x := range c.shares {
		floats.AddScaled(c.takes[:types], p.Jobs[i].GPUs, x)
	}
	c.takes[types] = 1
	return c, c.value - floats.Dot(prices, c.takes)
}

// blend adds up so much of each column's shares.
func (p *Problem) blend(columns []column, parts []float64) Shares {
	sum := p.nothing()
	for c := range columns {
		for i, x := range columns[c].shares {
			floats.AddScaled(sum[i], max(0, parts[c]), x)
		}
	}
	return sum
}

// nothing is no share for anybody.
func (p *Problem) nothing() Shares {
	x := make(Shares, len(p.Jobs))
	for i := range x {
		x[i] = make([]float64, len(p.GPUs))
	}
	return x
}

// corner is a speed that a job has on GPUs of one type, where no mixture of others gives it that speed for less.
type corner struct {
	on    int // the type; -1: the job waits
	speed float64
	cost  float64
	slope float64 // of the cost, from the corner before
}

// corners lists them, the slowest first. Between two of them, the cheapest way to a speed is a part of the time on each.
func corners(speeds []float64, gpus float64, prices []float64) []corner {
	list := []corner{{on: -1}}
	for {
		last, next := list[len(list)-1], corner{slope: math.Inf(1)}
		for t, speed := range speeds {
			if speed <= last.speed {
				continue
			}
			cost := gpus * max(0, prices[t])
			slope := max(0, (cost-last.cost)/(speed-last.speed))
			if slope < next.slope || slope == next.slope && speed > next.speed {
				next = corner{t, speed, cost, slope}
			}
		}
		if next.speed == 0 {
			return list
		}
		list = append(list, next)
	}
}

// level proposes shares that give all jobs the same speed, and this is what they are worth. speeds are by job and type; the fastest type of
// the slowest job has 1.
func (p *Problem) level(speeds [][]float64) proposer {
	type bend struct{ speed, steeper float64 } // from that speed on, the cost of all jobs together rises by so much more
	return func(prices []float64) (Shares, float64) {
		ways, bends := make([][]corner, len(speeds)), []bend{{1, math.Inf(1)}}
		for i := range speeds {
			ways[i] = corners(speeds[i], p.Jobs[i].GPUs, prices)
			for c := 1; c < len(ways[i]); c++ {
				bends = append(bends, bend{ways[i][c-1].speed, ways[i][c].slope - ways[i][c-1].slope})
			}
		}
		slices.SortFunc(bends, func(a, b bend) int { return cmp.Compare(a.speed, b.speed) })
		slope, best := 0.0, 0
		for slope = bends[0].steeper; slope < 1; slope += bends[best].steeper {
			best++
		}
		speed := bends[best].speed
		x := p.nothing()
		for i, way := range ways {
			c := slices.IndexFunc(way, func(c corner) bool { return c.speed >= speed })
			if c == 0 {
				continue
			}
			part := (speed - way[c-1].speed) / (way[c].speed - way[c-1].speed)
			x[i][way[c].on] = part
			if way[c-1].on >= 0 {
				x[i][way[c-1].on] = 1 - part
			}
		}
		return x, speed
	}
}
