package workload

import (
	"cmp"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/sim"
)

// swf is the Standard Workload Format of the Parallel Workloads Archive. Each processor is
// simulated as one GPU. See https://www.cs.huji.ac.il/labs/parallel/workload/swf.html.
var swf = format{
	name:    "swf",
	history: true,
	columns: []string{
		"job number", "submit time", "wait time", "run time", "allocated processors", "CPU time", "used memory",
		"requested processors", "requested time", "requested memory", "status", "user", "group", "executable",
		"queue", "partition", "preceding job", "think time",
	},
	comment:  ";",
	detect:   isSWF,
	splitter: func(string) func(string) []string { return strings.Fields },
	job:      swfJob,
}

// isSWF reports whether line is a comment or a row of SWF.
func isSWF(line string) bool {
	const columns = 18
	fields := strings.Fields(line)
	if len(fields) == 0 {
		return false
	}
	isComment := strings.HasPrefix(fields[0], ";")
	isRow := len(fields) == columns && isNumber(fields[0])
	return isComment || isRow
}

func swfJob(r *record) sim.Job {
	// SWF writes -1, or -1.00, for an unknown value. The accessors expect an empty field.
	for i, text := range r.values {
		x, _ := strconv.ParseFloat(text, 64) // the accessors report what is not a number
		if x == -1 {
			r.values[i] = ""
		}
	}

	submit := r.seconds("submit time")
	wait := r.signed("wait time")
	start := submit + r.toTime("wait time", max(wait, 0))
	j := r.ran(submit, start, r.seconds("run time"))
	if wait < 0 || !r.has("wait time") {
		r.wait = nil
	}

	// A job that ran in several parts has a row for each, in addition to its own.
	status := r.integer("status")
	isPart := status >= 2 && status <= 4
	if isPart {
		r.skipped = "a partial execution of another job"
	} else if !r.has("submit time") {
		r.skipped = "the job has no submission time"
	}

	j.Name = r.name("job number")
	j.User = r.name("user")
	allocated := r.integer("allocated processors")
	requested := r.integer("requested processors")
	j.GPUs = cmp.Or(allocated, requested)
	j.MemoryGB = r.number("requested memory") / (1 << 20) // from KiB per processor
	setLimit(&j, r.seconds("requested time"))
	return j
}
