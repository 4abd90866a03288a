package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"strconv"

	"github.com/ringo-ccl/ringo/sim/policy"
)

// pollux compares against the Pollux simulator. Under Tiresias and Optimus, only the interpolation
// of step times differs. The mean over a load's workloads, which the paper reports, must be within
// 2%, and each workload within 6%. Under Pollux, whose search differs too, both limits are 15%.
func (d dataDir) pollux() error {
	similar := polluxTolerance{mean: 0.02, workload: 0.06}
	loose := polluxTolerance{mean: 0.15, workload: 0.15}

	var errs []error
	for _, load := range []string{"0.5", "1.0", "1.5", "2.0"} {
		errs = append(errs, d.polluxLoad("tiresias", load, similar))
		errs = append(errs, d.polluxLoad("optimus", load, similar))
		errs = append(errs, d.polluxLoad("pollux", load, loose))
	}
	return errors.Join(errs...)
}

// polluxTolerance holds the allowed relative errors of the mean JCT.
type polluxTolerance struct {
	mean     float64 // over all workloads of a load
	workload float64 // of each workload
}

// polluxLoad simulates every workload of a load, and then compares the mean over the workloads.
func (d dataDir) polluxLoad(scheduler, load string, tolerance polluxTolerance) error {
	publishedJCTs, err := d.polluxJCTs(scheduler, load)
	if err != nil {
		return err
	}
	dir := "traces/pollux/workloads-" + load + "/"
	if load == "1.0" {
		dir = "traces/pollux/workloads/"
	}
	prefix := "pollux " + scheduler + " " + load + " "

	var errs []error
	var all []simulation
	for i := range len(publishedJCTs) {
		workload := "workload-" + strconv.Itoa(i+1)
		trace := dir + workload + ".csv"
		ends, err := d.polluxEnds(trace, publishedJCTs[workload])
		if err != nil {
			return err
		}

		s := simulation{
			name:      prefix + workload,
			policy:    scheduler,
			setup:     policy.Setup{Emulate: "pollux"},
			trace:     trace,
			steps:     "traces/pollux/traces",
			nodes:     16,
			gpus:      4,
			ends:      ends,
			tolerance: tolerance.workload,
		}
		errs = append(errs, s.run(d))
		all = append(all, s)
	}

	published, simulated := printSummary(scheduler+" at load "+load, all)
	if math.Abs(simulated-published) > tolerance.mean*published {
		errs = append(errs, fmt.Errorf("%s: results differ from the reference", prefix+"mean"))
	}
	return errors.Join(errs...)
}

// polluxJCTs returns the published JCTs in seconds, by workload and job name.
func (d dataDir) polluxJCTs(scheduler, load string) (map[string]map[string]float64, error) {
	text, err := os.ReadFile(d.path("traces/pollux/results/results-jobload_" + scheduler + "-" + load + ".json"))
	if err != nil {
		return nil, err
	}
	var results struct {
		JCTs map[string]map[string]float64 `json:"jcts"`
	}
	if err := json.Unmarshal(text, &results); err != nil {
		return nil, err
	}
	return results.JCTs, nil
}

// polluxEnds converts JCTs by job name to end times by job ID, which is the job's row in the trace.
func (d dataDir) polluxEnds(trace string, jcts map[string]float64) (map[int]float64, error) {
	jobs, err := d.rows(trace)
	if err != nil {
		return nil, err
	}

	ends := map[int]float64{}
	for id, job := range jobs {
		submitted, err := strconv.ParseFloat(job["time"], 64)
		if err != nil {
			return nil, err
		}
		ends[id] = submitted + jcts[job["name"]]
	}
	return ends, nil
}
