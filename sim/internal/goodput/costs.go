// Package goodput is costs by measured step times, for applications whose training was recorded epoch by epoch. A job advances by its goodput,
// which is throughput times statistical efficiency, as in A. Qiao and others, "Pollux: Co-adaptive Cluster Scheduling for Goodput-Optimized Deep
// Learning", 2021, and as in the simulator that its authors published: with epochs, batch sizes, whole seconds, and sums in the same order.
package goodput

import (
	"fmt"
	"io/fs"
	"os"

	"github.com/ringo-ccl/ringo/sim"
)

// Costs are those of jobs that have a batch size, and a model with measurements. Others take the same time everywhere.
type Costs struct {
	sim.Constant
	models map[string]*application
}

// Read reads a folder that has one for each model, with its name. In each there are
//   - validation-BATCH.csv: for every epoch of a training with that batch size, progress (in steps of the smallest one), iteration (its own steps),
//     grad_sqr and grad_var (of the gradients);
//   - placements.csv: placement (how many GPUs on each node, as digits), local_bsz (samples that a GPU computes at a time), step_time and sync_time
//     (seconds of a step, and of what the network adds to it);
//   - scalability.csv: the same for larger jobs, with num_nodes and num_replicas in place of a placement.
func Read(dir string, c *sim.Cluster) (*Costs, error) {
	root := os.DirFS(dir)
	all, err := fs.ReadDir(root, ".")
	if err != nil {
		return nil, err
	}
	costs, gpusPerNode := &Costs{Constant: sim.Constant{Cluster: c}, models: map[string]*application{}}, 0
	for _, n := range c.Nodes {
		gpusPerNode = max(gpusPerNode, n.GPUs)
	}
	for _, f := range all {
		if !f.IsDir() {
			continue
		}
		files, err := fs.Sub(root, f.Name())
		if err != nil {
			return nil, err
		}
		if costs.models[f.Name()], err = readApplication(f.Name(), files, gpusPerNode); err != nil {
			return nil, fmt.Errorf("%s/%s: %w", dir, f.Name(), err)
		}
	}
	if len(costs.models) == 0 {
		return nil, fmt.Errorf("%s has no folder of a model", dir)
	}
	return costs, nil
}

// Progress implements [sim.Costs].
func (c *Costs) Progress(j *sim.Job) sim.Progress {
	if a := c.models[j.Model]; a != nil && j.Batch > 0 {
		return &jobProgress{application: a, job: j, cluster: c.Cluster, batch: j.Batch}
	}
	return nil
}

// Speedup implements [sim.Costs].
func (c *Costs) Speedup(j *sim.Job, gpus int) float64 {
	if a := c.models[j.Model]; a != nil && j.Batch > 0 {
		return a.packedStepTime(j.Batch, j.GPUs) / a.packedStepTime(j.Batch, gpus)
	}
	return c.Constant.Speedup(j, gpus)
}
