package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"

	"github.com/ringo-ccl/ringo/sim/internal/allocate"
)

// gavelFixture is an allocation problem with the objective values computed by Gavel's solver.
type gavelFixture struct {
	GPUs  []float64   `json:"num_workers"` // by type
	Rates [][]float64 `json:"throughputs"` // by job and type

	// By job.
	JobGPUs  []float64 `json:"scale_factors"`
	Weights  []float64 `json:"priority_weights"`
	Steps    []float64 `json:"steps_remaining"`
	Elapsed  []float64 `json:"times_since_start"`
	Isolated []float64 `json:"cumulative_isolated_time"`

	// Objective values.
	Homogeneous float64 `json:"max_min_fairness_objective"` // with all rates set to 1
	Fairness    float64 `json:"max_min_fairness_perf_objective"`
	FinishTime  float64 `json:"finish_time_fairness_perf_max_rho"`
	Makespan    float64 `json:"min_total_duration_perf_seconds"`
	Throughput  float64 `json:"max_sum_throughput"`
}

// gavel solves each fixture and prints the number of mismatched objectives and the makespans.
func (d dataDir) gavel() error {
	text, err := os.ReadFile(d.path("reference/gavel/lp_fixtures.json"))
	if err != nil {
		return err
	}
	var fixtures []gavelFixture
	if err := json.Unmarshal(text, &fixtures); err != nil {
		return err
	}

	var errs []error
	for i, f := range fixtures {
		mismatches, makespan, err := f.compare()
		name := fmt.Sprintf("program %d", i+1)
		printRow(name, len(f.Rates), mismatches, f.Makespan, makespan)

		if err == nil && mismatches > 0 {
			err = fmt.Errorf("%d objective values differ from the reference", mismatches)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("gavel %s: %w", name, err))
		}
	}
	return errors.Join(errs...)
}

// compare solves the fixture for every objective and counts those with a relative error above 1e-6.
func (f *gavelFixture) compare() (mismatches int, makespan float64, err error) {
	var errs []error
	check := func(want float64, solve func() (allocate.Shares, float64, error)) float64 {
		_, got, err := solve()
		errs = append(errs, err)
		matches := math.Abs(got-want) <= 1e-6*want // false for NaN
		if !matches {
			mismatches++
		}
		return got
	}

	homogeneous, heterogeneous := f.problems()
	check(f.Homogeneous, homogeneous.Fairness)
	check(f.Fairness, heterogeneous.Fairness)
	check(f.FinishTime, heterogeneous.FinishTime)
	check(f.Throughput, heterogeneous.Throughput)
	makespan = check(f.Makespan, heterogeneous.Makespan)
	return mismatches, makespan, errors.Join(errs...)
}

// problems returns the fixture's problem with all rates set to 1, and with its actual rates.
func (f *gavelFixture) problems() (homogeneous, heterogeneous allocate.Problem) {
	homogeneous.GPUs = f.GPUs
	heterogeneous.GPUs = f.GPUs
	for i, rates := range f.Rates {
		j := allocate.Job{
			GPUs:     f.JobGPUs[i],
			Rates:    rates,
			Weight:   f.Weights[i],
			Steps:    f.Steps[i],
			Elapsed:  f.Elapsed[i],
			Isolated: f.Isolated[i],
		}
		heterogeneous.Jobs = append(heterogeneous.Jobs, j)

		j.Rates = slices.Repeat([]float64{1}, len(rates))
		homogeneous.Jobs = append(homogeneous.Jobs, j)
	}
	return homogeneous, heterogeneous
}
