// Package report writes what came out of simulations.
package report

import (
	"bufio"
	"cmp"
	"encoding/csv"
	"encoding/json"
	"io"
	"strconv"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// seconds writes a time in seconds with as many decimals as it has.
func seconds(t time.Duration) string { return strconv.FormatFloat(t.Seconds(), 'f', -1, 64) }

// WriteJobs writes a line for each job as CSV.
func WriteJobs(w io.Writer, r *sim.Result) error {
	c := csv.NewWriter(w)
	lines := [][]string{{"job", "user", "gpus", "submit_s", "start_s", "end_s", "jct_s", "gpu_s", "preemptions", "nodes", "slowdown"}}
	for i := range r.Jobs {
		o := &r.Jobs[i]
		lines = append(lines, []string{strconv.Itoa(o.ID), o.User, strconv.Itoa(o.GPUs), seconds(o.Submit), seconds(o.Start), seconds(o.End), seconds(o.JCT()),
			seconds(o.GPUTime), strconv.Itoa(o.Preemptions), strconv.Itoa(o.Nodes), strconv.FormatFloat(o.Slowdown, 'f', 4, 64)})
	}
	return c.WriteAll(lines)
}

// Run is a simulation and what was simulated.
type Run struct {
	sim.Summary
	Policy    string  `json:"policy"`
	Hints     string  `json:"hints"`
	Placement string  `json:"placement"`
	Cluster   string  `json:"cluster"`
	Gbits     float64 `json:"gbit_s"` // of each node's network card
	Workload  string  `json:"workload"`
	Cost      string  `json:"cost"`
	Seed      uint64  `json:"seed"`
}

// WriteSummary writes runs as JSON: one as an object, several as a list.
func WriteSummary(w io.Writer, runs ...Run) error {
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	if len(runs) == 1 {
		return e.Encode(runs[0])
	}
	return e.Encode(runs)
}

// event is a line of the log.
type event struct {
	At   float64   `json:"t"` // seconds
	Type string    `json:"event"`
	Job  *int      `json:"job,omitempty"`
	GPUs []sim.GPU `json:"gpus,omitempty"`
	Node string    `json:"node,omitempty"`
}

// EventWriter returns an observer that writes every event as a line of JSON. The same simulation gives the same bytes. finish writes the last ones,
// and returns the first error, after which nothing was written.
func EventWriter(w io.Writer) (observe func(sim.Event), finish func() error) {
	b := bufio.NewWriter(w)
	e := json.NewEncoder(b)
	var err error
	return func(x sim.Event) {
		if err != nil {
			return
		}
		line := event{At: x.At.Seconds(), Type: x.Type, GPUs: x.GPUs, Node: x.Node}
		if x.Job != nil {
			line.Job = &x.Job.ID
		}
		err = e.Encode(line)
	}, func() error { return cmp.Or(err, b.Flush()) }
}
