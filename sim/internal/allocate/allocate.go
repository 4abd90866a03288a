// Package allocate computes the fraction of time each job should run on each GPU type. It solves
// the linear programs of Gavel (D. Narayanan et al., "Heterogeneity-Aware Cluster Scheduling
// Policies for Deep Learning Workloads", 2020).
package allocate

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"gonum.org/v1/gonum/floats"
)

// Problem is an allocation problem. It must have at least one job.
type Problem struct {
	GPUs []float64 // GPU count per type
	Jobs []Job
}

// Job describes a job's demand and throughput.
type Job struct {
	GPUs   float64   // number of GPUs required, all of one type
	Rates  []float64 // steps per second on each type; 0 if the job cannot use the type
	Weight float64   // relative share; used by Fairness
	Steps  float64   // remaining steps, positive; used by FinishTime and Makespan
	// Elapsed is the time since submission. Isolated is the time the completed steps would have
	// taken with an equal share of the cluster. Both are in seconds and used by FinishTime.
	Elapsed, Isolated float64
}

// Shares holds time fractions indexed by job and GPU type. Each row sums to at most 1.
type Shares [][]float64

// ErrNoRate indicates that a job has zero throughput on every GPU type.
var ErrNoRate = errors.New("job cannot run on any GPU type")

// errNoConvergence indicates that the solver reached its iteration limit.
var errNoConvergence = errors.New("allocate: solver did not converge within the iteration limit")

// Fairness returns the weighted max-min fair allocation and its objective value: the minimum over
// jobs of normalized throughput * GPUs / Weight. Throughput is normalized to the job's mean rate
// over all GPUs in the cluster.
func (p *Problem) Fairness() (Shares, float64, error) {
	return p.maxMin(func(j *Job) float64 { return floats.Dot(j.Rates, p.GPUs) / floats.Sum(p.GPUs) * j.Weight / j.GPUs })
}

// Makespan returns the allocation that minimizes the makespan, and that makespan in seconds.
func (p *Problem) Makespan() (Shares, float64, error) {
	x, worst, err := p.maxMin(func(j *Job) float64 { return j.Steps })
	return x, 1 / worst, err
}

// FinishTime returns the allocation that minimizes the largest finish-time fairness ratio, and that
// ratio. A job's ratio is its completion time divided by its completion time with an equal share of
// the cluster (K. Mahajan et al., "Themis", 2020).
func (p *Problem) FinishTime() (Shares, float64, error) {
	isolated := make(map[*Job]float64, len(p.Jobs))
	for i := range p.Jobs {
		isolated[&p.Jobs[i]] = p.Jobs[i].Isolated + p.Jobs[i].Steps/p.EqualRate(&p.Jobs[i])
	}
	largest := func(rate func(i int) float64) (ratio float64) {
		for i := range p.Jobs {
			ratio = max(ratio, (p.Jobs[i].Elapsed+p.Jobs[i].Steps/rate(i))/isolated[&p.Jobs[i]])
		}
		return ratio
	}
	// Start from equal shares. Each iteration targets the throughputs that achieve the current
	// ratio; any spare capacity lowers the ratio for the next iteration.
	ratio := largest(func(i int) float64 { return p.EqualRate(&p.Jobs[i]) })
	for range 1000 {
		x, _, err := p.maxMin(func(j *Job) float64 { return j.Steps / (ratio*isolated[j] - j.Elapsed) })
		if err != nil {
			return nil, 0, err
		}
		next := largest(func(i int) float64 { return floats.Dot(p.Jobs[i].Rates, x[i]) })
		if next > ratio*(1-1e-9) {
			return x, next, nil
		}
		ratio = next
	}
	return nil, 0, errNoConvergence
}

// EqualRate returns j's steps per second when all jobs share the cluster equally.
func (p *Problem) EqualRate(j *Job) float64 {
	fraction := 1 / (float64(len(p.Jobs)) * j.GPUs)
	return fraction * floats.Dot(j.Rates, p.GPUs) / max(1, fraction*floats.Sum(p.GPUs))
}

// Throughput returns the allocation that maximizes total steps per second, and that total.
func (p *Problem) Throughput() (Shares, float64, error) {
	scale := 0.0
	for i := range p.Jobs {
		scale += slices.Max(p.Jobs[i].Rates)
	}
	if scale == 0 {
		return nil, 0, fmt.Errorf("allocate: %w", ErrNoRate)
	}
	x, value, err := p.solve(func(prices []float64) (x Shares, value float64) {
		x = p.zeroShares()
		for i := range p.Jobs {
			best, gain := -1, 0.0
			for t, rate := range p.Jobs[i].Rates {
				if g := rate/scale - p.Jobs[i].GPUs*prices[t]; g > gain {
					best, gain = t, g
				}
			}
			if best >= 0 {
				x[i][best] = 1
				value += p.Jobs[i].Rates[best] / scale
			}
		}
		return x, value
	})
	return x, value * scale, err
}

// maxMin returns the allocation that maximizes the minimum ratio of a job's throughput to its
// target, and that ratio.
func (p *Problem) maxMin(target func(j *Job) float64) (Shares, float64, error) {
	speeds, scale := make([][]float64, len(p.Jobs)), math.Inf(1)
	for i := range p.Jobs {
		speeds[i] = divided(p.Jobs[i].Rates, target(&p.Jobs[i]))
		if scale = min(scale, slices.Max(speeds[i])); !(scale > 0) {
			return nil, 0, fmt.Errorf("allocate: job %d: %w", i, ErrNoRate)
		}
	}
	for i := range speeds {
		speeds[i] = divided(speeds[i], scale)
	}
	x, ratio, err := p.solve(p.equalSpeedPricer(speeds))
	return x, ratio * scale, err
}

// divided returns a new slice holding a[i]/x. Unlike multiplication by 1/x, it yields exactly 1
// where a[i] == x.
func divided(a []float64, x float64) []float64 {
	b := make([]float64, len(a))
	for i := range a {
		b[i] = a[i] / x
	}
	return b
}
