// Package report formats simulation results as tables, CSV, JSON and charts.
//
// [WriteJobs] and [WriteSummary] describe single simulations. [WriteTable] and [Plot] compare policies,
// each given as a [Series] of runs.
package report

import (
	"bufio"
	"encoding/json"
	"io"
	"strconv"
	"time"

	"github.com/ringo-ccl/ringo/internal/report/csvtext"
	"github.com/ringo-ccl/ringo/sim"
)

// version is the version of the CSV file of jobs, the summary and the event log. Every row, object and line
// has it, so that the files stay plain tables for other programs.
const version = 1

// seconds formats t in seconds without trailing zeros.
func seconds(t time.Duration) string {
	return strconv.FormatFloat(t.Seconds(), 'f', -1, 64)
}

// WriteJobs writes a CSV header and one row per completed job. If recorded, which holds queueing
// delays by job ID, is not empty, it adds the column recorded_wait_s. New columns go last, so that the
// others keep their positions.
func WriteJobs(w io.Writer, r *sim.Result, recorded map[int]sim.Time) error {
	hasWaits := len(recorded) > 0
	header := []string{"job", "user", "gpus", "submit_s", "start_s", "end_s", "jct_s", "gpu_s", "preemptions", "nodes", "slowdown"}
	if hasWaits {
		header = append(header, "recorded_wait_s")
	}
	header = append(header, "version", "wait_s", "total_wait_s")

	rows := [][]string{header}
	for i := range r.Jobs {
		jr := &r.Jobs[i]
		row := []string{
			jr.Label(),
			jr.User,
			strconv.Itoa(jr.GPUs),
			seconds(jr.Submit),
			seconds(jr.Start),
			seconds(jr.End),
			seconds(jr.JCT()),
			seconds(jr.GPUTime),
			strconv.Itoa(jr.Preemptions),
			strconv.Itoa(jr.Nodes),
			strconv.FormatFloat(jr.Slowdown, 'f', 4, 64),
		}
		if hasWaits {
			text := ""
			if wait, ok := recorded[jr.ID]; ok {
				text = seconds(wait)
			}
			row = append(row, text)
		}
		row = append(row, strconv.Itoa(version), seconds(jr.Wait()), seconds(jr.TotalWait))
		rows = append(rows, row)
	}
	return csvtext.Write(w, rows...)
}

// Run holds the parameters and summary metrics of one simulation.
type Run struct {
	sim.Summary
	Policy    string  `json:"policy"`
	Hints     string  `json:"hints"`
	Placement string  `json:"placement"`
	Cluster   string  `json:"cluster"`
	Gbits     float64 `json:"gbit_s"` // NIC bandwidth in Gbit/s
	Workload  string  `json:"workload"`
	Cost      string  `json:"cost"`
	Seed      uint64  `json:"seed"`
	// Window selects the jobs that Summary covers.
	Window sim.Window `json:"window"`
	// Waits is set if the trace records queueing delays.
	Waits []WaitGroup `json:"waits,omitempty"`
}

// WriteSummary writes runs as a JSON array, or as an object if there is exactly one. Each object also has
// the version of the format.
func WriteSummary(w io.Writer, runs ...Run) error {
	type storedRun struct {
		Version int `json:"version"`
		Run
	}
	var stored []storedRun
	for _, run := range runs {
		stored = append(stored, storedRun{version, run})
	}

	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	if len(stored) == 1 {
		return e.Encode(stored[0])
	}
	return e.Encode(stored)
}

// event is one record of the event log.
type event struct {
	At      float64   `json:"t"` // seconds
	Type    string    `json:"event"`
	Job     *int      `json:"job,omitempty"`
	Name    string    `json:"name,omitempty"`
	GPUs    []sim.GPU `json:"gpus,omitempty"`
	Node    string    `json:"node,omitempty"`
	Version int       `json:"version"`
}

// EventWriter returns an observer that writes events to w as JSON Lines and stops at the first
// error. The caller must call finish, which flushes the output and returns that error.
func EventWriter(w io.Writer) (observe func(sim.Event), finish func() error) {
	buffer := bufio.NewWriter(w)
	encoder := json.NewEncoder(buffer)
	var firstErr error

	observe = func(e sim.Event) {
		if firstErr != nil {
			return
		}
		line := event{At: e.At.Seconds(), Type: e.Type, GPUs: e.GPUs, Node: e.Node, Version: version}
		if e.Job != nil {
			line.Job = &e.Job.ID
			line.Name = e.Job.Name
		}
		firstErr = encoder.Encode(line)
	}

	finish = func() error {
		flushErr := buffer.Flush()
		if firstErr != nil {
			return firstErr
		}
		return flushErr
	}
	return observe, finish
}
