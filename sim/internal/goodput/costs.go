// Package goodput implements a cost model based on recorded training runs. A job advances at its
// goodput, the product of throughput and statistical efficiency (A. Qiao et al., "Pollux:
// Co-adaptive Cluster Scheduling for Goodput-Optimized Deep Learning", 2021). Rounding and
// summation order match the Pollux simulator. Step times that were not measured are interpolated
// multilinearly, whereas that simulator triangulates.
//
// Progress is counted in steps of the model's smallest batch size. A step with a larger batch is
// worth more than one such step, but less than in proportion to its size:
//
//	goodput = gain(batch size, gradient noise in this epoch) / step time(layout, micro-batches)
package goodput

import (
	"fmt"
	"io/fs"
	"os"

	"github.com/ringo-ccl/ringo/sim"
)

// Costs is a [sim.CostModel] for jobs that have a batch size and a measured model. Other jobs have
// no communication cost.
type Costs struct {
	sim.Constant
	models map[string]*application
}

// Read loads measurements from dir, which has one subdirectory named after each model, containing:
//   - validation-BATCH.csv, with a row per epoch of training at that batch size: progress (in steps
//     of the smallest batch size), iteration (actual steps), grad_sqr and grad_var.
//   - placements.csv: placement (GPUs per node, one digit each), local_bsz (micro-batch size), and
//     step_time and sync_time (total and communication time per step, in seconds).
//   - scalability.csv: the same for larger jobs, with num_nodes and num_replicas instead of
//     placement.
func Read(dir string, c *sim.Cluster) (*Costs, error) {
	root := os.DirFS(dir)
	entries, err := fs.ReadDir(root, ".")
	if err != nil {
		return nil, err
	}

	gpusPerNode := 0
	for _, n := range c.Nodes {
		gpusPerNode = max(gpusPerNode, n.GPUs)
	}

	models := map[string]*application{}
	for _, entry := range entries {
		if !entry.IsDir() {
			continue
		}
		model := entry.Name()
		files, err := fs.Sub(root, model)
		if err != nil {
			return nil, err
		}
		models[model], err = readApplication(model, files, gpusPerNode)
		if err != nil {
			return nil, fmt.Errorf("%s/%s: %w", dir, model, err)
		}
	}
	if len(models) == 0 {
		return nil, fmt.Errorf("goodput: %s has no model subdirectories", dir)
	}
	return &Costs{Constant: sim.Constant{Cluster: c}, models: models}, nil
}

// measurements returns the measurements of j's model, or nil if they do not apply to j.
func (c *Costs) measurements(j *sim.Job) *application {
	if j.Batch <= 0 {
		return nil
	}
	return c.models[j.Model]
}

// Progress implements [sim.CostModel].
func (c *Costs) Progress(j *sim.Job) sim.Progress {
	a := c.measurements(j)
	if a == nil {
		return nil
	}
	return &jobProgress{application: a, job: j, cluster: c.Cluster, batch: j.Batch}
}

// Speedup implements [sim.CostModel].
func (c *Costs) Speedup(j *sim.Job, gpus int) float64 {
	a := c.measurements(j)
	if a == nil {
		return c.Constant.Speedup(j, gpus)
	}
	return a.packedStepTime(j.Batch, j.GPUs) / a.packedStepTime(j.Batch, gpus)
}
