package gomlx

import (
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"runtime/debug"
	"slices"
	"strings"
	"sync"

	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/loss"
	"github.com/gomlx/gomlx/ml/train/optimizer"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/record"
)

const (
	gomlxModule   = "github.com/gomlx/gomlx"
	testedVersion = "v0.28.52" // the one in go.work
)

var versionWarning sync.Once

// warnOfVersion logs, once per process, if GoMLX is newer than testedVersion.
func warnOfVersion(logger *slog.Logger) {
	versionWarning.Do(func() {
		if version := linkedVersion(); isNewer(version, testedVersion) {
			logger.Warn("ddp/gomlx has not been tested with this version of GoMLX", "version", version, "tested", testedVersion)
		}
	})
}

// linkedVersion returns the program's version of GoMLX, or "" if that is unknown.
func linkedVersion() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}

	for _, module := range info.Deps {
		if module.Path != gomlxModule {
			continue
		}
		if module.Replace != nil {
			return module.Replace.Version
		}
		return module.Version
	}
	return ""
}

// isNewer reports whether a version of a module follows a release.
func isNewer(version, release string) bool {
	numbers := func(version string) []int {
		n := make([]int, 3)
		_, _ = fmt.Sscanf(version, "v%d.%d.%d", &n[0], &n[1], &n[2]) // anything else counts as v0.0.0
		return n
	}
	return slices.Compare(numbers(version), numbers(release)) > 0
}

// changedError reports that GoMLX no longer follows a convention.
func changedError(what string) error {
	return unsupportedf("this version of GoMLX has changed %s; upgrade ddp/gomlx, or use GoMLX %s", what, testedVersion)
}

// fieldOf returns a field of the struct that pointer refers to, or the zero Value.
func fieldOf(pointer reflect.Value, name string) reflect.Value {
	if pointer.Kind() != reflect.Pointer || pointer.Elem().Kind() != reflect.Struct {
		return reflect.Value{}
	}
	return pointer.Elem().FieldByName(name)
}

// pointerTo returns the address of a result of fieldOf, even a private one, or nil unless it has the type T.
func pointerTo[T any](field reflect.Value) *T {
	if !field.IsValid() || field.Type() != reflect.TypeFor[T]() {
		return nil
	}
	return (*T)(field.Addr().UnsafePointer())
}

// checkConventions verifies what the adapter assumes about GoMLX beyond its API, such as the names of graphs
// and parameters. If a later version of GoMLX changed any of these, the adapter would still compile, and in
// most cases would give wrong results without an error.
func (b *Backend) checkConventions() error {
	if _, known := readHandler(new(checkpoint.Handler)); !known {
		return changedError("the fields of checkpoint.Handler")
	}

	if err := b.checkLoop(); err != nil {
		return err
	}

	p := probe{backend: b, store: model.NewStore()}
	defer p.close()
	return p.check(p.train())
}

// checkLoop verifies that describeRun recognizes a run.
func (b *Backend) checkLoop() error {
	const target = 2
	var own call
	var depth int

	loop := train.NewLoop(idleTrainer(b, 0))
	loop.OnStart(loopKey, 0, func(*train.Loop, train.Dataset) error {
		own, depth = describeRun(loop)
		return errNotSharded
	})
	_, _ = loop.RunToGlobalStep(nil, target) // the hook ends it

	if own.Kind != runToGlobalStep || own.Target != target || depth == 0 {
		return changedError("the methods that run a loop")
	}
	return nil
}

// A probe trains a model with one weight, so that checkConventions can inspect the graph that GoMLX builds. Its
// batch is not sharded, so the adapter records the step and then rejects it without compiling it.
type probe struct {
	backend *Backend
	store   *model.Store
	exec    *model.Exec
	step    *step
}

func (p *probe) train() error {
	network := func(scope *model.Scope, x *graph.Node) *graph.Node {
		p.step = p.backend.stepNamed(x.Graph().Name())
		return graph.Mul(x, scope.VariableWithValue("weight", float32(1)).NodeValue(x))
	}
	sgd := optimizer.StochasticGradientDescent().Done()
	trainer := train.NewTrainer(p.backend, p.store, network, loss.MeanSquaredError, sgd, nil, nil)
	trainer.OnExecCreation(func(exec *model.Exec, _ train.GraphType) { p.exec = exec })

	column := func() []*tensors.Tensor {
		return []*tensors.Tensor{tensors.FromScalarAndDimensions(float32(1), 1, 1)}
	}
	_, err := trainer.TrainStep(train.Batch{Inputs: column(), Labels: column()})
	return err
}

// check returns an error if the recorded step breaks a convention. err is the result of p.train.
func (p *probe) check(err error) error {
	switch {
	case err != nil && !errors.Is(err, errNotSharded):
		return fmt.Errorf("ddp/gomlx: build a trial step: %w", err)
	case p.step == nil || p.exec == nil || p.step.execName() != p.exec.Name():
		return changedError("the names of a trainer's graphs")
	case err == nil: // the adapter has not recognized a training step, which it would have rejected
		return changedError("how an optimizer updates the global step")
	case !slices.ContainsFunc(p.step.Graph().Ops, (*record.Op).InGradient):
		return changedError("the function that computes gradients")
	case !slices.ContainsFunc(p.step.Graph().Parameters, (*record.Value).IsMetric):
		return changedError("the scopes of metrics")
	}

	const columns = 2
	variables := variablesByPath(p.store)
	for i, v := range p.step.Graph().Parameters {
		isVariable := variables[v.Name] != nil
		if isVariable != (i >= columns) || isVariable != strings.HasPrefix(v.Name, model.RootScopePath) {
			return changedError("the names or the order of a graph's parameters")
		}
		if v.IsMetric() != strings.HasPrefix(v.Name, metricsPath) {
			return changedError("the scopes of metrics")
		}
	}
	return nil
}

func (p *probe) close() {
	if p.exec != nil {
		p.exec.Finalize()
	}
	p.store.Finalize()
}
