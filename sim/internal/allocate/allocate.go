// Package allocate computes the fraction of time each job should run on each GPU type. It solves
// the linear programs of Gavel (D. Narayanan et al., "Heterogeneity-Aware Cluster Scheduling
// Policies for Deep Learning Workloads", 2020).
//
// The variables are the shares x[i][t] >= 0 of job i on type t. Job i's throughput is the sum of
// Rates[t] * x[i][t] over all types. The programs differ in their objectives, and have the same
// constraints:
//
//	for each job i:   the sum over t of x[i][t]                <= 1
//	for each type t:  the sum over i of Jobs[i].GPUs * x[i][t] <= GPUs[t]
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
	return p.maxMin(func(i int) float64 {
		j := &p.Jobs[i]
		meanRate := floats.Dot(j.Rates, p.GPUs) / floats.Sum(p.GPUs)
		return meanRate * j.Weight / j.GPUs
	})
}

// Makespan returns the allocation that minimizes the makespan, and that makespan in seconds.
func (p *Problem) Makespan() (Shares, float64, error) {
	// Throughput divided by remaining steps is the inverse of a job's remaining time.
	shares, inverseMakespan, err := p.maxMin(func(i int) float64 { return p.Jobs[i].Steps })
	return shares, 1 / inverseMakespan, err
}

// FinishTime returns the allocation that minimizes the largest finish-time fairness ratio, and that
// ratio. A job's ratio is its completion time divided by its completion time with an equal share of
// the cluster (K. Mahajan et al., "Themis", 2020):
//
//	(Elapsed + Steps/throughput) / (Isolated + Steps/EqualRate)
func (p *Problem) FinishTime() (Shares, float64, error) {
	const (
		maxIterations  = 1000
		minImprovement = 1e-9 // relative
	)

	equalRates := make([]float64, len(p.Jobs))
	isolatedTimes := make([]float64, len(p.Jobs))
	for i := range p.Jobs {
		j := &p.Jobs[i]
		equalRates[i] = p.EqualRate(j)
		isolatedTimes[i] = j.Isolated + j.Steps/equalRates[i]
	}

	// The ratio is not linear in the shares, so it takes a sequence of linear programs. Start from
	// equal shares. Each iteration targets the throughputs that achieve the current ratio; any spare
	// capacity lowers the ratio for the next iteration.
	ratio := p.worstRatio(equalRates, isolatedTimes)
	for range maxIterations {
		shares, _, err := p.maxMin(func(i int) float64 {
			timeAllowed := ratio*isolatedTimes[i] - p.Jobs[i].Elapsed
			return p.Jobs[i].Steps / timeAllowed
		})
		if err != nil {
			return nil, 0, err
		}

		next := p.worstRatio(p.throughputs(shares), isolatedTimes)
		if next > ratio*(1-minImprovement) {
			return shares, next, nil
		}
		ratio = next
	}
	return nil, 0, errNoConvergence
}

// worstRatio returns the largest finish-time fairness ratio, given each job's throughput and its
// completion time with an equal share.
func (p *Problem) worstRatio(throughputs, isolatedTimes []float64) float64 {
	worst := 0.0
	for i, j := range p.Jobs {
		completionTime := j.Elapsed + j.Steps/throughputs[i]
		worst = max(worst, completionTime/isolatedTimes[i])
	}
	return worst
}

// throughputs returns each job's steps per second under the given shares.
func (p *Problem) throughputs(shares Shares) []float64 {
	throughputs := make([]float64, len(p.Jobs))
	for i, j := range p.Jobs {
		throughputs[i] = floats.Dot(j.Rates, shares[i])
	}
	return throughputs
}

// EqualRate returns j's steps per second when all jobs share the cluster equally.
func (p *Problem) EqualRate(j *Job) float64 {
	// The job's share of type t is sharePerGPU * p.GPUs[t]. On a cluster with more GPUs than the
	// jobs can use, these add up to more than 1 and are scaled down.
	sharePerGPU := 1 / (float64(len(p.Jobs)) * j.GPUs)
	totalShare := sharePerGPU * floats.Sum(p.GPUs)
	return sharePerGPU * floats.Dot(j.Rates, p.GPUs) / max(1, totalShare)
}

// Throughput returns the allocation that maximizes total steps per second, and that total.
func (p *Problem) Throughput() (Shares, float64, error) {
	// The solver needs an objective of at most 1. No allocation beats every job on its best type.
	upperBound := 0.0
	for i := range p.Jobs {
		upperBound += slices.Max(p.Jobs[i].Rates)
	}
	if upperBound == 0 {
		return nil, 0, fmt.Errorf("allocate: %w", ErrNoRate)
	}

	shares, value, err := p.solve(p.throughputPricer(upperBound))
	return shares, value * upperBound, err
}

// maxMin returns the allocation that maximizes the minimum ratio of a job's throughput to its
// target, and that ratio. target returns the target of job i.
func (p *Problem) maxMin(target func(i int) float64) (Shares, float64, error) {
	// The solver needs an objective of at most 1. The minimum cannot exceed the ratio that any one
	// job has on its best type.
	speeds := make([][]float64, len(p.Jobs))
	upperBound := math.Inf(1)
	for i := range p.Jobs {
		speeds[i] = divided(p.Jobs[i].Rates, target(i))
		bestSpeed := slices.Max(speeds[i])
		if canRun := bestSpeed > 0; !canRun { // also if the speed is 0/0
			return nil, 0, fmt.Errorf("allocate: job %d: %w", i, ErrNoRate)
		}
		upperBound = min(upperBound, bestSpeed)
	}
	for i := range speeds {
		speeds[i] = divided(speeds[i], upperBound)
	}

	shares, ratio, err := p.solve(p.equalSpeedPricer(speeds))
	return shares, ratio * upperBound, err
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
