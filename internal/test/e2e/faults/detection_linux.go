package faults

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/report/quantile"
)

// runDetection runs one trial per fault, and then checks how long a typical crash has gone unnoticed.
func runDetection(ctx context.Context, c *campaign) error {
	var names []string
	for _, f := range detectionFaults {
		names = append(names, f.name)
	}

	results, err := c.runTrials(ctx, names, func(seed uint64) *trialResult { return runTrial(ctx, c, seed) })
	return errors.Join(err, checkTypicalCrash(results))
}

// checkTypicalCrash returns an error unless the median time to detect a crash is below typicalCrashBound.
func checkTypicalCrash(results []*trialResult) error {
	var seconds []float64
	for _, r := range results {
		if r.isCrash {
			seconds = append(seconds, r.Detected...)
		}
	}
	if len(seconds) == 0 {
		return nil
	}

	if median := quantile.Of(seconds, 0.5); median >= typicalCrashBound.Seconds() {
		return fmt.Errorf("the median time to detect a crash is %.2f s, want less than %v", median, typicalCrashBound)
	}
	return nil
}

// runTrials calls run for each seed. It writes the results to faults.jsonl as they arrive, and then prints a
// summary for the faults with the given names. If a trial has failed, it returns an error with the results.
func (c *campaign) runTrials(ctx context.Context, names []string, run func(seed uint64) *trialResult) ([]*trialResult, error) {
	file, err := os.Create(filepath.Join(c.outDir, "faults.jsonl"))
	if err != nil {
		return nil, err
	}
	defer file.Close()

	var (
		mu       sync.Mutex
		results  []*trialResult
		failures int
		writeErr error
	)
	c.runJobs(ctx, c.faults, func(job int) {
		result := run(c.seed + uint64(job))

		mu.Lock()
		defer mu.Unlock()
		results = append(results, result)
		if err := json.NewEncoder(file).Encode(result); err != nil {
			writeErr = err
		}
		if !result.passed() {
			failures++
			fmt.Printf("\n%s\n  to reproduce: %s\n", result, c.command(1, result.Seed))
		}
	})
	if err := errors.Join(context.Cause(ctx), writeErr); err != nil {
		return nil, err
	}

	printDetectionSummary(names, results)
	if failures > 0 {
		return results, fmt.Errorf("%d of %d trials failed", failures, len(results))
	}
	return results, nil
}

// trialResult is the outcome of a trial.
type trialResult struct {
	Seed   uint64 `json:"seed"`
	Fault  string `json:"fault"`
	Mode   string `json:"mode"`
	Hosts  int    `json:"hosts"`
	Ranks  int    `json:"ranks"`
	Target string `json:"target,omitempty"` // affected ranks or hosts

	Detected []float64 `json:"detected,omitempty"` // seconds until each healthy rank failed

	// Any of these fails the trial.
	Late          int      `json:"late"`                    // detections that exceeded the bound
	Misattributed []string `json:"misattributed,omitempty"` // errors that blame the wrong rank
	Unclear       []string `json:"unclear,omitempty"`       // errors that lack required details
	Hangs         int      `json:"hangs"`
	WrongSums     int      `json:"wrong_sums"`
	Leftovers     []string `json:"leftovers,omitempty"`
	OtherError    string   `json:"other_error,omitempty"`

	Logs string `json:"logs,omitempty"` // the log file of a failed trial

	isCrash bool // the fault ends a process
}

// judge runs the trial that fills in r, and keeps its log only if it fails.
func (r *trialResult) judge(logPath string, run func(logPath string) error) {
	if err := run(logPath); err != nil {
		r.OtherError = err.Error()
	}

	if r.passed() {
		_ = os.Remove(logPath) // a stale log is harmless
	} else {
		r.Logs = logPath
	}
}

// recordDetection records that a healthy rank returned an error the given time after the fault.
func (r *trialResult) recordDetection(after, bound time.Duration) {
	r.Detected = append(r.Detected, math.Round(after.Seconds()*1000)/1000)
	if after > bound {
		r.Late++
	}
}

// problems describes why the trial has failed.
func (r *trialResult) problems() []string {
	var problems []string
	addCount := func(what string, n int) {
		if n > 0 {
			problems = append(problems, fmt.Sprintf("%s: %d", what, n))
		}
	}
	addEach := func(what string, texts ...string) {
		for _, text := range texts {
			problems = append(problems, what+": "+text)
		}
	}

	addCount("late", r.Late)
	addCount("hangs", r.Hangs)
	addCount("wrong sums", r.WrongSums)
	addEach("misattributed", r.Misattributed...)
	addEach("unclear", r.Unclear...)
	addEach("leftover", r.Leftovers...)
	if r.OtherError != "" {
		addEach("error", r.OtherError)
	}
	return problems
}

func (r *trialResult) passed() bool { return len(r.problems()) == 0 }

func (r *trialResult) String() string {
	heading := fmt.Sprintf("%s: %s; %s, %d ranks on %d hosts: detected after %v s", r.Fault, r.Target, r.Mode, r.Ranks, r.Hosts, r.Detected)
	lines := slices.Concat([]string{heading}, r.problems(), []string{"log: " + r.Logs})
	return strings.Join(lines, "\n  ")
}

// printDetectionSummary prints a Markdown table with one row per kind of fault and a total.
func printDetectionSummary(names []string, results []*trialResult) {
	byFault := map[string][]*trialResult{}
	for _, r := range results {
		byFault[r.Fault] = append(byFault[r.Fault], r)
	}

	fmt.Println("\n| fault | trials | median s | p99 s | max s | late | misattributed | hangs | wrong sums | leftovers | other |")
	fmt.Println("| --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |")
	for _, name := range names {
		printDetectionRow(name, byFault[name])
	}
	printDetectionRow("all", results)
}

func printDetectionRow(name string, results []*trialResult) {
	if len(results) == 0 {
		return
	}

	var times []float64
	var late, misattributed, hangs, wrongSums, leftovers, other int
	for _, r := range results {
		times = append(times, r.Detected...)
		late += r.Late
		misattributed += len(r.Misattributed)
		hangs += r.Hangs
		wrongSums += r.WrongSums
		leftovers += len(r.Leftovers)
		other += len(r.Unclear)
		if r.OtherError != "" {
			other++
		}
	}

	fmt.Printf("| %s | %d | %s | %s | %s | %d | %d | %d | %d | %d | %d |\n", name, len(results),
		formatQuantile(times, 0.5), formatQuantile(times, 0.99), formatQuantile(times, 1),
		late, misattributed, hangs, wrongSums, leftovers, other)
}

// formatQuantile returns "" if there are no times, as for a fault that the jobs survive.
func formatQuantile(times []float64, q float64) string {
	if len(times) == 0 {
		return ""
	}
	return fmt.Sprintf("%.2f", quantile.Of(times, q))
}
