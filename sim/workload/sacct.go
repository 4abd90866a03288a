package workload

import (
	"cmp"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// sacct is a table from Slurm's sacct: aligned, or with --parsable or --parsable2 and any --delimiter.
// See https://slurm.schedmd.com/sacct.html.
var sacct = format{
	name:    "sacct",
	history: true,
	detect:  isSacctHeader,
	read:    readSacct,
}

// sacctColumns lists the required columns, as in format.required.
var sacctColumns = []string{
	"JobID or JobIDRaw", "Submit", "Start", "End or Elapsed or ElapsedRaw",
	"AllocTRES or ReqTRES or AllocGRES or ReqGRES or AllocCPUS or NCPUS or ReqCPUS",
}

const stepOfJob = "a step of another job"

var (
	// The groups are days, hours, minutes and seconds.
	slurmDuration = regexp.MustCompile(`^(?:(?:(\d+)-)?(\d+):)?(\d+):(\d+(?:\.\d+)?)$`)
	// The groups are the number and the binary prefix.
	slurmQuantity = regexp.MustCompile(`^(\d+(?:\.\d+)?)([KMGTP]?)$`)
)

func sacctJob(r *record) sim.Job {
	id := r.name(r.first("JobID", "JobIDRaw"))
	r.check(id != "", "JobID", "a value")
	if strings.Contains(id, ".") {
		r.skipped = stepOfJob
		return sim.Job{}
	}

	j := r.sacctTimes()
	if r.skipped != "" {
		return j
	}
	j.Name = id
	j.User = r.name(r.first("User", "UID"))
	if j.User == "" {
		j.User = r.name("Account")
	}

	limitColumn := r.first("TimelimitRaw", "Timelimit")
	switch r.text(limitColumn) {
	case "", "UNLIMITED", "Partition_Limit", "INVALID": // no limit of its own
	default:
		setLimit(&j, r.slurmDuration(limitColumn, time.Minute))
	}

	r.sacctResources(&j)
	r.request.Partition = r.name("Partition")
	r.request.Constraint = r.name("Constraints")
	return j
}

// sacctTimes returns a job with the row's submission time and duration.
func (r *record) sacctTimes() sim.Job {
	// Dependencies and holds keep a job out of the queue until it is eligible.
	submitColumn := r.first("Eligible", "Submit")

	// Prefer the elapsed time to the end, since it also covers running jobs and changes of the clock.
	elapsedColumn := r.first("ElapsedRaw", "Elapsed")
	r.subsume("End", "State")
	if !r.has("Start") || !r.has(elapsedColumn) {
		return r.timed(submitColumn, "Start", "End")
	}

	submit := r.instant(submitColumn)
	start := r.instant("Start")
	elapsed := r.slurmDuration(elapsedColumn, time.Second)
	j := r.ran(submit, start, elapsed)
	if r.text("State") == "RUNNING" {
		r.adjusted = "the job was still running; it is replayed with its run time so far"
	}
	return j
}

// sacctResources sets j's resources from the row's list of trackable resources (TRES), and takes
// what that lacks from the columns of older Slurm versions.
func (r *record) sacctResources(j *sim.Job) {
	total := r.tres(r.first("AllocTRES", "ReqTRES"))
	r.subsume("AllocNodes", "NNodes", "ReqNodes", "AllocCPUS", "NCPUS", "ReqCPUS", "AllocGRES", "ReqGRES", "ReqMem")
	r.ignored = total.others

	// Without the request, assume that the job asked for the type on which its run time was measured.
	r.request.GPUTypes = total.gpuTypes
	if r.has("ReqTRES") {
		r.request.GPUTypes = r.tres("ReqTRES").gpuTypes
	}

	if total.nodes == 0 {
		total.nodes = r.firstCount("AllocNodes", "NNodes")
	}
	if total.cpus == 0 {
		total.cpus = r.firstCount("AllocCPUS", "NCPUS", "ReqCPUS")
	}
	if total.gpus == 0 {
		allocated, allocatedType := r.gresGPUs("AllocGRES")
		requestedPerNode, requestedType := r.gresGPUs("ReqGRES")
		total.gpus = cmp.Or(allocated, requestedPerNode*max(total.nodes, 1))
		if requestedType != nil {
			r.request.GPUTypes = requestedType
		} else if allocatedType != nil {
			r.request.GPUTypes = allocatedType
		}
	}
	if total.memoryGB == 0 {
		total.memoryGB = r.requestedGB(total.nodes, total.cpus)
	}

	j.Nodes = int(total.nodes)
	setResources(j, int(total.gpus), total.cpus, total.memoryGB)
}

// slurmResources holds the totals of a job. Unknown amounts are zero.
type slurmResources struct {
	nodes, cpus, gpus, memoryGB float64

	gpuTypes []string
	others   []string // names of further resources that the job reserves, such as licenses
}

// tres parses a list such as "cpu=8,gres/gpu=2,mem=64G,node=1".
func (r *record) tres(column string) slurmResources {
	var total slurmResources
	typedGPUs := 0.0
	for item := range strings.SplitSeq(r.text(column), ",") {
		name, value, isPair := strings.Cut(item, "=")
		switch {
		case name == "node":
			total.nodes = r.slurmCount(column, value)
		case name == "cpu":
			total.cpus = r.slurmCount(column, value)
		case name == "mem":
			total.memoryGB = r.slurmGB(column, value)
		case name == "gres/gpu":
			total.gpus = r.slurmCount(column, value)
		case strings.HasPrefix(name, "gres/gpu:"):
			typedGPUs += r.slurmCount(column, value)
			total.gpuTypes = append(total.gpuTypes, strings.Clone(strings.TrimPrefix(name, "gres/gpu:")))
		case name == "gres/gpumem", name == "gres/gpuutil": // usage, not requests
		case isPair && strings.Contains(name, "/"):
			total.others = append(total.others, strings.Clone(name))
		default:
			r.check(isPair || item == "", column, "a list such as cpu=8,gres/gpu=2")
		}
	}

	// Items such as gres/gpu:a100 repeat gres/gpu if that is tracked too.
	if total.gpus == 0 {
		total.gpus = typedGPUs
	}
	return total
}

// firstCount parses the first of columns that has a value. It returns 0 if none has.
func (r *record) firstCount(columns ...string) float64 {
	column := r.first(columns...)
	if !r.has(column) {
		return 0
	}
	return r.slurmCount(column, r.text(column))
}

// requestedGB returns a job's total memory according to ReqMem, in which the suffix c means per CPU
// and n means per node.
func (r *record) requestedGB(nodes, cpus float64) float64 {
	text := r.text("ReqMem")
	if text == "" {
		return 0
	}

	amount := r.slurmGB("ReqMem", strings.TrimRight(text, "cn?"))
	switch {
	case strings.HasSuffix(text, "c"):
		return amount * cpus
	case strings.HasSuffix(text, "n"):
		return amount * max(nodes, 1)
	}
	return amount
}

// gresGPUs returns the number of GPUs in a list such as "gpu:v100:2,mps:100", and the last GPU
// type that it names, if any, in the form of [Request.GPUTypes].
func (r *record) gresGPUs(column string) (gpus float64, gpuType []string) {
	for item := range strings.SplitSeq(r.text(column), ",") {
		parts := strings.Split(item, ":")
		if !slices.Contains(parts, "gpu") {
			continue
		}

		if len(parts) > 1 && parts[0] == "gpu" && !isNumber(parts[1]) {
			gpuType = []string{strings.Clone(parts[1])}
		}

		last := parts[len(parts)-1]
		if isNumber(last) {
			gpus += r.slurmCount(column, last)
		} else {
			gpus++ // the count defaults to 1
		}
	}
	return gpus, gpuType
}

// slurmDuration parses [[DD-]HH:]MM:SS, or a plain number of the given unit.
func (r *record) slurmDuration(column string, unit time.Duration) sim.Time {
	match := slurmDuration.FindStringSubmatch(r.text(column))
	if match == nil {
		r.check(isNumber(r.text(column)), column, "a duration such as 1-12:00:00")
		return r.toTime(column, r.number(column)*unit.Seconds())
	}

	groups := match[1:]
	seconds := 0.0
	for i, groupUnit := range []time.Duration{24 * time.Hour, time.Hour, time.Minute, time.Second} {
		n, _ := strconv.ParseFloat(groups[i], 64) // 0 for an omitted group
		seconds += n * groupUnit.Seconds()
	}
	return r.toTime(column, seconds)
}

// slurmQuantity parses part of a column: a number with an optional binary prefix, up to limit.
func (r *record) slurmQuantity(column, text string, limit float64) float64 {
	x := 0.0
	match := slurmQuantity.FindStringSubmatch(text)
	if match != nil {
		number, _ := strconv.ParseFloat(match[1], 64)
		powerOf1024 := strings.Index(" KMGTP", match[2]) // 0 without a prefix
		x = math.Ldexp(number, 10*powerOf1024)
	}
	r.check(match != nil && x <= limit, column, "amounts such as 8 or 64G")
	return x
}

// slurmCount parses a number of nodes, CPUs or GPUs, which Slurm may abbreviate, as in 1.50K.
func (r *record) slurmCount(column, text string) float64 {
	const maxCount = 1e8
	return math.Round(r.slurmQuantity(column, text, maxCount))
}

// slurmGB parses an amount of memory, which is in MiB unless it has a prefix.
func (r *record) slurmGB(column, text string) float64 {
	const maxBytes = 1e18
	if isNumber(text) {
		text += "M"
	}
	return r.slurmQuantity(column, text, maxBytes) / (1 << 30)
}

// skipRepeatedJobs keeps the longest record of each job. Queries for consecutive periods both list
// the jobs that span their boundary. A requeued job has a new submission time and is kept.
func (t *Trace) skipRepeatedJobs() {
	type key struct {
		name   string
		submit sim.Time
	}
	longest := map[key]*sim.Job{}
	for _, a := range t.Jobs {
		k := key{a.Name, a.Submit}
		if longest[k] == nil || a.Duration > longest[k].Duration {
			longest[k] = a.Job
		}
	}

	t.Skip("the job is listed more than once", func(j *sim.Job) bool {
		return j != longest[key{j.Name, j.Submit}]
	})
}

// replayCPUJobs makes a history without any GPU job usable by simulating each CPU as a GPU.
func (t *Trace) replayCPUJobs() {
	hasGPUJob := slices.ContainsFunc(t.Jobs, func(a Arrival) bool { return a.GPUs > 0 })
	if hasGPUJob {
		return
	}

	t.CPUsAsGPUs = true
	for _, a := range t.Jobs {
		// Without GPUs, a.CPUs and a.MemoryGB are still the job's totals.
		setResources(a.Job, int(a.CPUs), a.CPUs, a.MemoryGB)
		t.noteAdjusted("no job has gres/gpu in AllocTRES, so each CPU is simulated as one GPU", a.Line)
	}
}
