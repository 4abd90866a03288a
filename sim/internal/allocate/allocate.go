// Package allocate says for which part of the time each job gets GPUs of each type. It solves the linear programs of D. Narayanan and
// others, "Heterogeneity-Aware Cluster Scheduling Policies for Deep Learning Workloads", 2020, whose system is called Gavel.
package allocate

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"gonum.org/v1/gonum/floats"
)

// Problem is a cluster and its jobs, of which there is at least one.
type Problem struct {
	GPUs []float64 // how many there are, by type
	Jobs []Job
}

// Job is a job that wants a part of the time.
type Job struct {
	GPUs   float64   // that it runs on, all of one type
	Rates  []float64 // steps a second on them, by type; 0: the job cannot run there
	Weight float64   // a job of twice the weight gets twice as much; for Fairness
	Steps  float64   // that are left, more than 0; for FinishTime and Makespan
	// Elapsed is how many seconds the job has been there. Alone is how many it would have needed for what it has done with the same part of
	// the cluster as every other job. Both are for FinishTime.
	Elapsed, Isolated float64
}

// Shares are parts of the time, by job and type of GPU. Those of a job are 1 together, or less.
type Shares [][]float64

// ErrNoRate means that a job can run on no type of GPU.
var ErrNoRate = errors.New("the job can run on no GPU")

// errNoConvergence means that rounding errors keep a program from its end.
var errNoConvergence = errors.New("allocate: the linear program has no solution after 10000 steps")

// Fairness maximises the smallest progress of a job, and returns it, too. Progress is speed times GPUs by weight. A job's speed is 1 when it
// runs all the time, on each type as often as the cluster has it.
func (p *Problem) Fairness() (Shares, float64, error) {
	return p.maxMin(func(j *Job) float64 { return floats.Dot(j.Rates, p.GPUs) / floats.Sum(p.GPUs) * j.Weight / j.GPUs })
}

// Makespan minimises the seconds until the last job has ended, and returns them, too.
func (p *Problem) Makespan() (Shares, float64, error) {
	x, worst, err := p.maxMin(func(j *Job) float64 { return j.Steps })
	return x, 1 / worst, err
}

// FinishTime minimises the largest finish-time ratio of a job, and returns it, too. This is the time from the job's arrival to its end, divided
// by the time that it would take with the same part of the cluster as every other job (K. Mahajan and others, "Themis", 2020).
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
	// Equal parts are a beginning. Each turn asks for the speeds that give the last ratio; what is left over makes the next one smaller.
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

// EqualRate is how many steps a second a job does that has the same part of the cluster as every other one.
func (p *Problem) EqualRate(j *Job) float64 {
	fraction := 1 / (float64(len(p.Jobs)) * j.GPUs)
	return fraction * floats.Dot(j.Rates, p.GPUs) / max(1, fraction*floats.Sum(p.GPUs))
}

// Throughput maximises the steps a second of all jobs together, and returns them, too.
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

// maxMin maximises the smallest ratio of a job's steps a second to what it wants of them, and returns it, too.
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

// divided is a copy of a, with each number divided by x. The largest of them divided by itself is exactly 1.
func divided(a []float64, x float64) []float64 {
	b := make([]float64, len(a))
	for i := range a {
		b[i] = a[i] / x
	}
	return b
}
