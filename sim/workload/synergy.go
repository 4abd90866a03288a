package workload

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// profile is a model's per-GPU resource sensitivity. The values come from the simulator of J. Mohan
// et al., "Looking Beyond GPUs for DNN Scheduling on Multi-Tenant Clusters", 2022.
type profile struct {
	step    float64 // step time in seconds with a proportional share (3 CPUs, 62.5 GB)
	speedup float64 // speedup when given cpus and memory
	cpus    float64
	memory  float64 // GB
}

var profiles = map[string]profile{
	"alexnet":     {step: 0.6, speedup: 2.94, cpus: 12, memory: 125},
	"deepspeech":  {step: 0.757, speedup: 1, cpus: 3, memory: 62.5},
	"gnmt":        {step: 0.12, speedup: 1, cpus: 1, memory: 20},
	"lstm":        {step: 0.011, speedup: 1, cpus: 1, memory: 20},
	"m5":          {step: 0.6, speedup: 2.5, cpus: 6, memory: 187.5},
	"mobilenet":   {step: 0.71, speedup: 1.55, cpus: 6, memory: 62.5},
	"res18":       {step: 0.64, speedup: 2.4, cpus: 9, memory: 62.5},
	"res50":       {step: 0.78, speedup: 1.15, cpus: 4, memory: 62.5},
	"shufflenet":  {step: 0.615, speedup: 2.89, cpus: 12, memory: 125},
	"transformer": {step: 0.67, speedup: 1, cpus: 1, memory: 20},
}

// synergy is the trace format of that simulator.
var synergy = format{
	name:    "synergy",
	columns: []string{"job_id", "model", "arrival_time", "steps", "gpus"},
	detect: func(line string) bool {
		fields := splitCSV(line)
		return len(fields) == 5 && isNumber(fields[0])
	},
	job: synergyJob,
}

// synergyJob returns a job that asks for the CPUs and memory with which its model runs fastest.
func synergyJob(r *record) sim.Job {
	r.require("arrival_time", "steps", "gpus")
	p, ok := profiles[r.text("model")]
	if !ok {
		available := slices.Sorted(maps.Keys(profiles))
		r.err = fmt.Errorf("unknown model %q; available: %s", r.text("model"), strings.Join(available, ", "))
	}

	j := sim.Job{
		Name:              r.name("job_id"),
		Model:             r.name("model"),
		Submit:            r.seconds("arrival_time"),
		Steps:             r.integer("steps"),
		GPUs:              r.integer("gpus"),
		CPUs:              p.cpus,
		MemoryGB:          p.memory,
		ProportionalSpeed: 1 / p.speedup,
	}
	seconds := r.number("steps") * p.step / p.speedup
	j.Duration = time.Duration(seconds * float64(time.Second))
	return j
}
