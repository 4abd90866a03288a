package gomlx_test

// With Concat or KeepLocal, the result depends on the ranks that took part in each step. The tests
// record who did, and replay that history with GoMLX alone.

import (
	"errors"
	"math"
	"slices"
	"sync"
	"testing"

	"github.com/gomlx/compute"
	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/optimizer"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

// A process is identified by the rank that it was started with. The job orders its ranks in the same way.
func processOf(b *gomlx.Backend) int { return b.Job().Config().Group.Rank }

// ownSamples returns the data that a process passes to Concat.
func ownSamples(process int) samples { return samples{batch: 2 + process%2, first: process * forever} }

// A membership has the consecutive micro-batches to which each process has contributed rows.
type membership [processes]struct{ first, end int }

// at returns the processes of a micro-batch.
func (m membership) at(batch int) (members []int) {
	for process, batches := range m {
		if batches.first <= batch && batch < batches.end {
			members = append(members, process)
		}
	}
	return members
}

// A replay is the oracle of a scenario.
type replay struct {
	options
	feedName string

	mu        sync.Mutex
	completed membership // the micro-batches that each process has seen succeed
}

// program is the endless function of the scenario.
func (r *replay) program(backend compute.Backend, tick func() error) ([]*program, error) {
	b := backend.(*gomlx.Backend)
	o := r.options
	o.afterBatch = func(*program) { r.record(b) }

	return feeds[r.feedName].run(b, o, tick)
}

// record notes that a process has completed its next micro-batch.
func (r *replay) record(b *gomlx.Backend) {
	r.mu.Lock()
	defer r.mu.Unlock()

	batches := &r.completed[processOf(b)]
	if batches.end > 0 {
		batches.end++
		return
	}

	// A process starts with the first micro-batch of an update.
	batches.first = b.Job().Step() - 1
	if r.accumulate > 1 {
		batches.first = b.Job().Step() * r.accumulate
	}
	batches.end = batches.first + 1
}

// check compares the outcomes of a scenario with the replay.
func (r *replay) check(t *testing.T, f fault, outcomes []outcome) {
	batches := outcomes[0].updates * max(r.accumulate, 1)
	want := r.train(r.parts(r.completed, batches))

	// The others may have completed the step in which the victim crashed, including its rows.
	if f.crashAt > 0 && distance(want, outcomes[0].programs[0].variables()) > recoveryTolerance {
		longer := r.completed
		longer[f.victim].end++
		want = r.train(r.parts(longer, batches))
	}

	for _, got := range outcomes {
		assertVariables(t, want, got.programs[0].variables(), recoveryTolerance)
	}
}

// distance returns the largest difference between the variables of want and those of got.
func distance(want, got map[string][]float64) (largest float64) {
	for path, values := range want {
		for i := range min(len(values), len(got[path])) {
			largest = max(largest, math.Abs(values[i]-got[path][i]))
		}
	}
	return largest
}

// parts returns the samples of each rank, for the given number of micro-batches.
func (r *replay) parts(m membership, batches int) [][][]int {
	all := make([][][]int, batches)
	if r.feedName == "Concat" {
		for batch := range all {
			for _, process := range m.at(batch) {
				own := ownSamples(process)
				all[batch] = append(all[batch], span(own.first+batch*own.batch, own.batch))
			}
		}
		return all
	}

	for batch, indices := range r.wholeBatches(batches) {
		ranks := min(len(m.at(batch)), len(indices))
		for rank := range ranks {
			all[batch] = append(all[batch], indices[len(indices)*rank/ranks:len(indices)*(rank+1)/ranks])
		}
	}
	return all
}

// wholeBatches returns the samples of the feed's first n micro-batches without Ringo.
func (r *replay) wholeBatches(n int) (batches [][]int) {
	const maxRows = 5
	o := options{accumulate: r.accumulate}

	// The indices reach a variable as a second input, followed by -1 for the missing rows.
	padding := slices.Repeat([]int64{-1}, maxRows)
	o.load = func(indices []int) (train.Batch, error) {
		data, err := load(indices)
		data.Inputs = append(data.Inputs, list(indices)...)
		return data, err
	}
	o.model = func(scope *model.Scope, spec any, inputs []*graph.Node) []*graph.Node {
		padded := graph.Concatenate([]*graph.Node{inputs[1], graph.Const(inputs[1].Graph(), padding)}, 0)
		v := scope.Store().VariableWithValue("/indices", padding).SetTrainable(false)
		v.SetNodeValue(graph.Slice(padded, graph.AxisRange(0, maxRows)))
		return network(nil)(scope, spec, inputs)
	}
	o.afterBatch = func(p *program) {
		var indices []int
		for _, i := range floats(p.Trainer.Store().GetVariable("/indices").MustValue()) {
			if i >= 0 {
				indices = append(indices, int(i))
			}
		}
		batches = append(batches, indices)
	}

	_, err := feeds[r.feedName].run(plainBackend(), o, func() error {
		if len(batches) == n {
			return ddp.ErrStopped
		}
		return nil
	})
	if !errors.Is(err, ddp.ErrStopped) {
		panic(err)
	}
	return batches
}

// train returns the variables after training on the parts of each micro-batch.
func (r *replay) train(batches [][][]int) map[string][]float64 {
	if r.keepLocal {
		return r.trainSeparately(batches)
	}

	p := newProgram(plainBackend(), r.options)
	for _, parts := range batches {
		must(0, p.trainOn(must(r.load(slices.Concat(parts...)))))
	}
	return p.variables()
}

// linear is an optimizer for which the mean of several updates equals the update by the mean gradient.
func linear() optimizer.Interface {
	return optimizer.StochasticGradientDescent().WithDecay(false).WithLearningRate(0.01).Done()
}

// trainSeparately trains a copy of the model on each part, and then gives all copies the weighted mean of
// their variables. The optimizer must be linear.
func (r *replay) trainSeparately(batches [][][]int) (mean map[string][]float64) {
	var copies [processes]*program
	for i := range copies {
		copies[i] = newProgram(plainBackend(), r.options)
	}

	for _, parts := range batches {
		mean = map[string][]float64{}
		rows := len(slices.Concat(parts...))
		for i, p := range copies {
			// A copy without a part must also train, because its trainer counts the micro-batches.
			part := parts[i%len(parts)]
			must(0, p.trainOn(must(r.load(part))))
			if i < len(parts) {
				addScaled(mean, p.variables(), float64(len(part))/float64(rows))
			}
		}

		for _, p := range copies {
			for path, values := range mean {
				v := p.Trainer.Store().GetVariable(path)
				must(0, v.SetValue(tensors.FromFlatDataAndDimensions(values, v.Shape().Dimensions...)))
			}
		}
	}
	return mean
}

func addScaled(sum, variables map[string][]float64, weight float64) {
	for path, values := range variables {
		if sum[path] == nil {
			sum[path] = make([]float64, len(values))
		}
		for i, x := range values {
			sum[path][i] += weight * x
		}
	}
}
