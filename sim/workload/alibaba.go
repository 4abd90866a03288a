package workload

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/input/text"
	"github.com/ringo-ccl/ringo/sim"
)

// The GPU traces in https://github.com/alibaba/clusterdata.

const sharedGPU = "a fraction of a GPU is rounded up"

// alibaba2023 is the format of the pod lists.
var alibaba2023 = format{
	name:     "alibaba2023",
	history:  true,
	required: []string{"num_gpu", "creation_time", "scheduled_time", "deletion_time"},
	detect:   func(line string) bool { return slices.Contains(splitCSV(line), "gpu_milli") },
	job:      alibaba2023Job,
}

func alibaba2023Job(r *record) sim.Job {
	r.require("num_gpu")
	j := r.timed("creation_time", "scheduled_time", "deletion_time")
	j.Name = r.name("name")
	j.Nodes = 1 // a pod cannot span nodes
	if r.has("gpu_spec") {
		r.request.GPUTypes = strings.Split(r.name("gpu_spec"), "|")
	}

	gpus := r.integer("num_gpu")
	cpus := r.number("cpu_milli") / 1000
	memoryGB := r.number("memory_mib") / 1024
	setResources(&j, gpus, cpus, memoryGB)
	if r.integer("gpu_milli")%1000 != 0 {
		r.adjusted = sharedGPU
	}
	return j
}

// alibaba2020 is the format of pai_task_table.csv. Each task becomes a job named JOB/TASK.
var alibaba2020 = format{
	name:    "alibaba2020",
	history: true,
	columns: []string{
		"job_name", "task_name", "inst_num", "status", "start_time", "end_time", "plan_cpu", "plan_mem", "plan_gpu", "gpu_type",
	},
	detect: isAlibabaTable(10),
	job:    alibaba2020Job,
}

func alibaba2020Job(r *record) sim.Job {
	// The task table has no submission times, so the wait is unknown until joinJobTable adds them.
	j := r.timed("start_time", "start_time", "end_time")
	r.wait = nil
	j.Name = r.text("job_name") + "/" + r.text("task_name")

	// Resources are per instance of the task. GPUs and CPUs are in percent.
	gpus := r.number("plan_gpu") / 100
	r.check(gpus <= 64, "plan_gpu", "at most 6400")
	wholeGPUs := math.Ceil(gpus)
	if gpus != wholeGPUs {
		r.adjusted = sharedGPU
	}
	cpus := r.number("plan_cpu") / 100
	memoryGB := r.number("plan_mem")
	setResources(&j, int(wholeGPUs), cpus, memoryGB)

	j.GPUs *= r.integer("inst_num")
	return j
}

// alibabaJobs is the format of pai_job_table.csv.
var alibabaJobs = format{
	columns: []string{"job_name", "inst_id", "user", "status", "start_time", "end_time"},
	detect:  isAlibabaTable(6),
}

// isAlibabaTable returns a detector for a table of 2020, with or without a header.
func isAlibabaTable(columns int) func(string) bool {
	const statusColumn = 3 // in both tables
	statusOrHeader := []string{"status", "Terminated", "Running", "Failed", "Waiting"}
	return func(line string) bool {
		fields := splitCSV(line)
		return len(fields) == columns && slices.Contains(statusOrHeader, fields[statusColumn])
	}
}

// joinJobTable gives tasks the users and submission times of their jobs. A missing table is not an
// error; tasks without a submission time are counted in t.Notes.
func (t *Trace) joinJobTable(path string) error {
	err := t.readJobTable(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s: %w", path, err)
	}

	for _, a := range t.Jobs {
		if a.Wait == nil && a.GPUs > 0 {
			t.noteAdjusted("no submission time in "+path+", so the task is submitted at its start", a.Line)
		}
	}
	return nil
}

// readJobTable updates the tasks of each job that the table lists.
func (t *Trace) readJobTable(path string) error {
	content, err := text.ReadFile(path, input.Data)
	if err != nil {
		return err
	}

	tasksOf := map[string][]*Arrival{} // by job name
	for i, a := range t.Jobs {
		job, _, _ := strings.Cut(a.Name, "/")
		tasksOf[job] = append(tasksOf[job], &t.Jobs[i])
	}

	_, err = alibabaJobs.scan(content, func(r *record) {
		for _, task := range tasksOf[r.text("job_name")] {
			task.User = r.name("user")

			// In the job table, start_time is the submission. So far, task.Submit is the task's start.
			submit := r.seconds("start_time")
			if r.has("start_time") && submit <= task.Submit {
				task.Wait = new(task.Submit - submit)
				task.At = submit
				task.Submit = submit
			}
		}
	}, func(int) {})
	return err
}
