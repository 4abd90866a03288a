package gomlx

import (
	"context"
	"os"
	"testing"

	"github.com/gomlx/compute"
	_ "github.com/gomlx/compute/gobackend"
	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/dataset"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/loss"
	"github.com/gomlx/gomlx/ml/train/optimizer"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/ddp"
)

type storedProgress struct {
	Stage  string
	Losses []float64
}

// A storedProgram fits a line in three epochs of three batches. It declares two stores and a struct.
type storedProgram struct {
	backend  *Backend
	trainer  *train.Trainer
	second   *model.Store
	progress storedProgress
}

func resumeStoredProgram(t *testing.T, dir string) *storedProgram {
	inner, err := compute.NewWithConfig("go:ops_sequential")
	require.NoError(t, err)
	b, err := Join(context.Background(), inner, ddp.Config{NoSignals: true})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, b.Close()) })

	store := model.NewStore()
	store.SetParam(optimizer.ParamLearningRate, 0.125)
	slope := store.RootScope().VariableWithValue("slope", 0.0)
	line := func(_ *model.Scope, x *graph.Node) *graph.Node { return graph.Mul(x, slope.NodeValue(x)) }
	sgd := optimizer.StochasticGradientDescent().WithDecay(false).Done()

	p := &storedProgram{backend: b, second: model.NewStore()}
	p.trainer = train.NewTrainer(b, store, line, loss.MeanSquaredError, sgd, nil, nil)
	saved, err := checkpoint.Build(store).Dir(dir).Done()
	require.NoError(t, err)
	require.NoError(t, b.Resume(saved, p.second, &p.progress))
	return p
}

// train runs the epochs, and asks the job to stop after the given step.
func (p *storedProgram) train(t *testing.T, stopAt int) error {
	inputs := []float64{1, -1, 0.5, 2, -0.5, 1}
	labels := []float64{3, -3, 1.5, 6, -1.5, 3}
	data, err := dataset.InMemoryFromData(p.backend, "points", []any{inputs}, []any{labels})
	require.NoError(t, err)
	data.BatchSize(2, false)

	if p.progress.Stage == "" {
		p.progress.Stage = "fitting"
		p.second.SetParam("sizes", []int{3, 5})
		p.second.RootScope().VariableWithValue("table", [][]int32{{1, 2}, {3, 4}}).SetTrainable(false)
	}

	loop := train.NewLoop(p.trainer)
	loop.OnStep("progress", 0, func(_ *train.Loop, metrics []*tensors.Tensor) error {
		p.progress.Losses = append(p.progress.Losses, metrics[0].Value().(float64))
		if p.backend.job.Step() == stopAt {
			p.backend.job.Stop()
		}
		return nil
	})
	_, err = loop.RunEpochs(p.backend.Shard(loop, Epochs(data)), 3)
	return err
}

// Commit 961abb67 has written the checkpoint, by stopping a storedProgram after 5 steps. Only the fencing number in the
// files' names is changed, since it comes from the clock. Never write it again: add a checkpoint for each new version.
func TestStoredStateVersion2(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS("testdata/state-v2")))
	p := resumeStoredProgram(t, dir)

	losses := []float64{9, 10.7578125, 0.6952285766601562, 0.7919088006019592, 0.9465784882195294}
	assert.Equal(t, storedProgress{Stage: "fitting", Losses: losses}, p.progress)

	header, err := p.backend.state.header(false)
	require.NoError(t, err)
	assert.Equal(t, 5, header.Step)
	assert.Equal(t, position{Call: call{
		Kind:      runEpochs,
		Dataset:   "points",
		Fields:    []field{{Name: "field Stage of value 1", Hash: 0x7dd50cb8a}, {Name: "field Losses of value 1"}},
		Status:    running,
		Step:      5,
		End:       9,
		Epochs:    1,
		AllEpochs: 3,
	}}, header.Position)
	assert.Equal(t, []storeHeader{
		{
			Params:  map[string]any{"/learning_rate": 0.125, resumedParam: true},
			Cursors: map[string]cursor{"points": {Epoch: 1, Batch: 2, Order: 0x94cb2a74}},
		},
		{Params: map[string]any{"/sizes": []int{3, 5}}, Cursors: map[string]cursor{}},
	}, header.Stores)

	// The header above has the rates of this launch, so read those of the writer from the file.
	name, err := p.backend.saves.state.latest()
	require.NoError(t, err)
	list, err := p.backend.saves.state.readState(name, newInbox(p.backend))
	require.NoError(t, err)
	written, err := decodeHeader(list)
	require.NoError(t, err)
	assert.Equal(t, launchRates{"/learning_rate": 0.125}, written.LaunchRates)

	type loaded struct {
		value            any
		trainable, local bool
	}
	got := map[string]loaded{}
	for _, v := range p.backend.state.variables() {
		got[v.name] = loaded{v.MustValue().Value(), v.Trainable, v.local}
	}
	assert.Equal(t, map[string]loaded{
		"/slope":                          {value: 2.6871471405029297, trainable: true},
		"/global_step":                    {value: int64(5)},
		"/trainer/train_last_global_step": {value: int64(9)},
		"/optimizers/learning_rate":       {value: 0.125},
		"/ringo/store_2/table":            {value: [][]int32{{1, 2}, {3, 4}}},
		"/ringo/metric_1/mean":            {value: 4.4383056730963295, local: true},
		"/ringo/metric_1/count":           {value: 5.0, local: true},
	}, got)

	// The run continues within its second epoch, and ends like one that was never stopped.
	const never = -1
	require.NoError(t, p.train(t, never))
	whole := resumeStoredProgram(t, t.TempDir())
	require.NoError(t, whole.train(t, never))
	assert.InDeltaSlice(t, whole.progress.Losses, p.progress.Losses, 1e-12)
}
