package workload

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/report/fileversion"
	"github.com/ringo-ccl/ringo/sim"
)

// Input formats of this and other simulators.

// ringo is this simulator's own format; docs/guides/simulator.md describes its columns.
var ringo = format{
	name:     "ringo",
	required: []string{"submit_s", "duration_s", "gpus"},
	optional: []string{
		"job_id", "user", "model", "priority", "min_gpus", "max_gpus", "nodes", "bytes", "step_s", "overlap",
		"cpus", "cpu_usage", "memory_gb", "limit_s", "cancel_s", "checkpoint_s", "loss_decay", "wait_s",
		"visible_round_s", "converges_at_40pct", "command", "traffic", "switches", "switch_wait_s", "version",
	},
	// One of these columns suffices, so that the error for a faulty header names the column at fault.
	detect: func(line string) bool {
		names := splitCSV(line)
		return slices.Contains(names, "submit_s") || slices.Contains(names, "duration_s")
	},
	job: ringoJob,
}

// ringoVersion is the version of the format ringo.
const ringoVersion = 1

// checkRingoVersion records an error if the row is in a newer version of the format ringo.
func checkRingoVersion(r *record) {
	version := r.integer("version")
	if r.err == nil {
		r.err = fileversion.Check("the trace", version, ringoVersion)
	}
}

// checkFirstRingoVersion checks the first row of a file that starts with head. A newer format may have columns
// that are unknown, so this has to precede the check of the header. It leaves all other faults to that check.
func checkFirstRingoVersion(head string) error {
	header, rows := cutLine(head)
	err := newLayout(splitCSV(header), splitCSV).visitRow(firstLine(rows), 0, checkRingoVersion)
	if errors.Is(err, fileversion.ErrNewer) {
		return err
	}
	return nil
}

func ringoJob(r *record) sim.Job {
	checkRingoVersion(r)
	r.require("submit_s", "duration_s", "gpus")
	j := sim.Job{
		Name:       r.name("job_id"),
		User:       r.name("user"),
		Model:      r.name("model"),
		Command:    r.name("command"),
		Submit:     r.instant("submit_s"),
		Duration:   r.seconds("duration_s"),
		Priority:   r.signed("priority"),
		GPUs:       r.integer("gpus"),
		Min:        r.integer("min_gpus"),
		Max:        r.integer("max_gpus"),
		Nodes:      r.integer("nodes"),
		Switches:   r.integer("switches"),
		SwitchWait: r.seconds("switch_wait_s"),
		Bytes:      r.number("bytes"),
		Step:       r.seconds("step_s"),
		Overlap:    r.number("overlap"),
		CPUs:       r.number("cpus"),
		CPUUsage:   r.number("cpu_usage"),
		MemoryGB:   r.number("memory_gb"),
		Limit:      r.seconds("limit_s"),
		Checkpoint: r.seconds("checkpoint_s"),
		Loss:       sim.LossCurve(r.number("loss_decay")),
	}

	r.check(j.Min <= j.GPUs, "min_gpus", "at most gpus")
	r.check(j.Max == 0 || j.Max >= j.GPUs, "max_gpus", "at least gpus")
	r.check(j.Overlap <= 1, "overlap", "a fraction from 0 to 1")
	r.check(j.Bytes == 0 || r.has("step_s"), "step_s", "the compute time per step, since bytes is set")
	hasFigures := r.has("bytes") || r.has("step_s") || r.has("overlap")
	r.check(!r.has("traffic") || !hasFigures, "traffic", "no value, since bytes, step_s or overlap is set")

	if r.has("cancel_s") {
		j.Cancel = r.instant("cancel_s")
		r.check(j.Cancel > j.Submit, "cancel_s", "a time after submit_s")
	}
	if r.has("wait_s") {
		r.wait = new(r.seconds("wait_s"))
	}

	if r.integer("converges_at_40pct") > 0 {
		j.Loss = sim.EarlyConvergence
	} else if r.has("converges_at_40pct") {
		j.Loss = 1e-9 // a straight line; zero would leave the curve to the policy
	}
	return j
}

var tiresias = format{
	name:     "tiresias",
	required: []string{"num_gpu", "submit_time", "duration"},
	job: func(r *record) sim.Job {
		r.require("num_gpu", "submit_time", "duration")
		return sim.Job{
			Name:     r.name("job_id"),
			GPUs:     r.integer("num_gpu"),
			Submit:   r.seconds("submit_time"),
			Duration: r.seconds("duration").Truncate(time.Second),
			Model:    r.name("model_name"),
			User:     r.name("vc"),
		}
	},
}

var pollux = format{
	name:     "pollux",
	required: []string{"time", "application", "num_replicas", "batch_size"},
	job: func(r *record) sim.Job {
		r.require("time", "num_replicas")
		r.check(r.integer("batch_size") > 0, "batch_size", "at least 1")
		return sim.Job{
			GPUs:   r.integer("num_replicas"),
			Submit: r.seconds("time"),
			Model:  r.name("application"),
			Batch:  r.integer("batch_size"),
		}
	},
}

var gavel = format{
	name: "gavel",
	columns: []string{
		"job_type", "command", "working_directory", "num_steps_arg", "needs_data_dir",
		"total_steps", "scale_factor", "priority_weight", "SLO", "arrival_time",
	},
	detect:   func(line string) bool { return strings.Count(line, "\t") == 9 }, // ten columns
	splitter: func(string) func(string) []string { return splitAt("\t") },
	job: func(r *record) sim.Job {
		r.require("scale_factor", "arrival_time")
		r.check(r.integer("total_steps") > 0, "total_steps", "at least 1")
		return sim.Job{
			Model:    r.name("job_type"),
			Steps:    r.integer("total_steps"),
			GPUs:     r.integer("scale_factor"),
			Priority: r.number("priority_weight"),
			Submit:   r.seconds("arrival_time"),
		}
	},
}
