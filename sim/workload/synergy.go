package workload

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// profile is what a model of Synergy's traces does on a GPU. J. Mohan and others measured them for "Looking Beyond GPUs for DNN Scheduling on
// Multi-Tenant Clusters", 2022; the numbers are those of their simulator.
type profile struct {
	step    float64 // seconds, with 3 CPUs and 62.5 GB, which is an eighth of their nodes
	speedup float64 // times, with what follows
	cpus    float64
	memory  float64 // GB
}

var profiles = map[string]profile{
	"alexnet":     {0.6, 2.94, 12, 125},
	"deepspeech":  {0.757, 1, 3, 62.5},
	"gnmt":        {0.12, 1, 1, 20},
	"lstm":        {0.011, 1, 1, 20},
	"m5":          {0.6, 2.5, 6, 187.5},
	"mobilenet":   {0.71, 1.55, 6, 62.5},
	"res18":       {0.64, 2.4, 9, 62.5},
	"res50":       {0.78, 1.15, 4, 62.5},
	"shufflenet":  {0.615, 2.89, 12, 125},
	"transformer": {0.67, 1, 1, 20},
}

// synergy reads a line of job, model, submission in seconds, steps and GPUs.
func synergy(r *record) sim.Job {
	j := sim.Job{ID: r.integerAt(0), Model: r.at(1), Submit: r.secondsAt(2), Steps: r.integerAt(3), GPUs: r.integerAt(4)}
	p, ok := profiles[j.Model]
	if !ok && r.err == nil {
		r.err = fmt.Errorf("no model is called %q; there are %s", j.Model, strings.Join(slices.Sorted(maps.Keys(profiles)), ", "))
	}
	j.CPUs, j.MemoryGB, j.ProportionalSpeed = p.cpus, p.memory, 1/p.speedup
	j.Duration = time.Duration(float64(j.Steps) * p.step / p.speedup * float64(time.Second))
	return j
}
