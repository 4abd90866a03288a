package workload

import (
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

// helios is the format of cluster_log.csv in https://github.com/S-Lab-System-Group/HeliosData.
var helios = format{
	name:     "helios",
	history:  true,
	required: []string{"gpu_num", "submit_time", "start_time", "end_time"},
	job:      heliosJob,
}

// acme is the format of the Seren and Kalos traces in https://github.com/InternLM/AcmeTrace.
var acme = format{
	name:     "acme",
	history:  true,
	required: slices.Concat(helios.required, []string{"type"}),
	job:      heliosJob,
}

// heliosJob ignores the duration column, which includes the queueing delay in Kalos.
func heliosJob(r *record) sim.Job {
	r.require("gpu_num")
	j := r.timed("submit_time", "start_time", "end_time")
	j.Name = r.name("job_id")
	j.User = r.name("user")
	j.Nodes = r.integer("node_num")

	gpus := r.integer("gpu_num")
	cpus := r.number("cpu_num")
	memoryGB := r.number("mem_per_pod_GB") * float64(j.Nodes)
	setResources(&j, gpus, cpus, memoryGB)
	return j
}
