package gomlx_test

import (
	"encoding/json"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/ddp/gomlx"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/testenv"
)

func TestAgainstPyTorch(t *testing.T) {
	if !testenv.Required("pytorch") {
		t.Skip("run .ci/full training")
	}
	const batch, steps = 64, 200
	o := options{optimizer: sgd, model: inFloat32(network(func(scope *model.Scope, x *graph.Node) *graph.Node {
		return graph.Tanh(dense(scope, "hidden", x, hidden))
	}))}

	// The first step supplies the initial weights.
	initial := reference(o, batch, 1).weights()
	data := must(load(span(batch, batch*steps)))

	input, output := filepath.Join(t.TempDir(), "input.json"), filepath.Join(t.TempDir(), "output.json")
	require.NoError(t, os.WriteFile(input, must(json.Marshal(map[string]any{
		"widths": []int{features, features, hidden, classes}, "weights": initial,
		"x": data.Inputs[0].Value(), "y": data.Labels[0].Value(), "batch": batch, "rate": 0.1,
	})), 0o666))

	text, err := exec.CommandContext(t.Context(), "torchrun", "--standalone", "--nproc-per-node=2",
		"testdata/pytorch_ddp.py", input, output).CombinedOutput()
	require.NoError(t, err, "%s", text)

	var want []float32
	require.NoError(t, json.Unmarshal(must(os.ReadFile(output)), &want))
	require.Len(t, want, len(initial))

	onRanks(t, 2, func(b *gomlx.Backend) {
		var difference, movement float64
		for i, w := range must(runSteps(b, o, batch, 1+steps)).weights() {
			difference = max(difference, math.Abs(float64(w-want[i])))
			movement = max(movement, math.Abs(float64(w-initial[i])))
		}
		t.Logf("the weights moved by up to %.2g and differ from PyTorch's by up to %.2g", movement, difference)
		assert.LessOrEqual(t, difference, 1e-6)
	})
}
