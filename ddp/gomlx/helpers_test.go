package gomlx_test

import (
	"cmp"
	"context"
	"iter"
	"log/slog"
	"maps"
	"math"
	oldrand "math/rand"
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gomlx/compute"
	"github.com/gomlx/compute/dtypes"
	_ "github.com/gomlx/compute/gobackend"
	"github.com/gomlx/compute/shapes"
	_ "github.com/gomlx/go-xla/compute/xla"
	"github.com/gomlx/gomlx/core/graph"
	"github.com/gomlx/gomlx/core/tensors"
	"github.com/gomlx/gomlx/ml/dataset"
	"github.com/gomlx/gomlx/ml/layers"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/gomlx/gomlx/ml/train"
	"github.com/gomlx/gomlx/ml/train/loss"
	"github.com/gomlx/gomlx/ml/train/metric"
	"github.com/gomlx/gomlx/ml/train/optimizer"
	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

// The tests run on the backend that GOMLX_BACKEND selects. .ci/full tries XLA with buffers in
// host memory, XLA with buffers that must be copied, and the Go backend, which is the default here.
var backendConfig = cmp.Or(os.Getenv(compute.ConfigEnvVar), "go:ops_sequential")

var onXLA = strings.HasPrefix(backendConfig, "xla")

// byBackend selects the size of a campaign. XLA takes seconds to compile for each rank and model.
func byBackend(forGo, forXLA int) int {
	if onXLA {
		return forXLA
	}
	return forGo
}

// skipOnXLA saves the compilations of a test whose subject does not depend on the backend.
func skipOnXLA(t *testing.T) {
	t.Helper()
	if onXLA {
		t.Skip("the Go backend covers this")
	}
}

func plainBackend() compute.Backend { return must(compute.NewWithConfig(backendConfig)) }

func must[T any](x T, err error) T {
	if err != nil {
		panic(err)
	}
	return x
}

const features, hidden, classes = 12, 16, 4

// Most tests compute in float64, so that an error of one part in a million stands out from rounding.
const tolerance = 1e-9

// A layer maps [batch, features] to any shape with the same first dimension.
type layer func(scope *model.Scope, x *graph.Node) *graph.Node

func dense(scope *model.Scope, name string, x *graph.Node, outputs int) *graph.Node {
	return layers.NewDense(scope.In("%s", name), x, outputs).WithBias(true).Done()
}

// network returns a model of two dense layers with middle between them, if that is not nil.
func network(middle layer) train.ModelFn {
	return func(scope *model.Scope, _ any, inputs []*graph.Node) []*graph.Node {
		x := graph.Tanh(dense(scope, "first", inputs[0], features))
		if middle != nil {
			x = middle(scope.In("middle"), x)
			x = graph.Reshape(x, inputs[0].Shape().Dim(0), -1)
		}
		return []*graph.Node{dense(scope, "last", x, classes)}
	}
}

// load returns samples that depend only on their indices. The label is the largest of the first features.
func load(indices []int) (train.Batch, error) {
	var x [][]float64
	var y [][]int32
	for _, i := range indices {
		random := rand.New(rand.NewPCG(1, uint64(i)))
		row := make([]float64, features)
		for k := range row {
			row[k] = random.NormFloat64()
		}

		x = append(x, row)
		y = append(y, []int32{int32(slices.Index(row, slices.Max(row[:classes])))})
	}
	return train.Batch{Inputs: list(x), Labels: list(y)}, nil
}

func list(values ...any) (all []*tensors.Tensor) {
	for _, v := range values {
		all = append(all, tensors.MustFromAnyValue(v))
	}
	return all
}

// span returns n numbers, starting with first.
func span(first, n int) (indices []int) {
	for i := range n {
		indices = append(indices, first+i)
	}
	return indices
}

// samples yields the samples [first, end) in order. Without an end it is infinite.
type samples struct {
	batch, first, end int
	load              gomlx.LoadFunc // the default is load
}

func (d samples) Name() string { return "test" }

func (d samples) Iter() iter.Seq2[train.Batch, error] {
	if d.load == nil {
		d.load = load
	}
	return func(yield func(train.Batch, error) bool) {
		end := cmp.Or(d.end, math.MaxInt)
		for next := d.first; next < end; next += d.batch {
			if !yield(d.load(span(next, min(d.batch, end-next)))) {
				return
			}
		}
	}
}

// newCluster returns a cluster that reduces in rank order, so that results match a serial loop.
func newCluster(t testing.TB, options ...allreducetest.Option) *allreducetest.Cluster {
	inRankOrder := allreducetest.Configure(func(c *allreduce.Config) { c.ReductionOrder = allreduce.RankOrder })
	timeout := 5 * time.Minute
	if os.Getenv("RINGO_TEST_TIMED") == "1" {
		timeout = time.Minute // below JoinTimeout, so that a stalled join fails the test
	}

	defaults := []allreducetest.Option{inRankOrder, allreducetest.InProcess(), allreducetest.Timeout(timeout)}
	return allreducetest.NewCluster(t, append(defaults, options...)...)
}

// A rankFunc is the program of one rank.
type rankFunc = func(context.Context, allreduce.Config) error

// strict compares the variables in every step, and makes two buckets even of the smallest network.
var strict = ddp.Config{BucketBytes: 1000, CheckEvery: 1}

// onBackend returns a rank that joins a job and calls f.
func onBackend(c ddp.Config, f func(*gomlx.Backend)) rankFunc {
	return func(ctx context.Context, group allreduce.Config) error {
		c := c
		c.Group = group
		b, err := gomlx.Join(ctx, plainBackend(), c)
		if err != nil {
			return err
		}

		f(b)
		return b.Close()
	}
}

func onRanks(t *testing.T, ranks int, f func(*gomlx.Backend)) {
	t.Helper()
	newCluster(t).Run(ranks, onBackend(strict, f))
}

// options describes a program. The defaults are network(nil), cross entropy and Adam.
type options struct {
	model      train.ModelFn
	loss       train.LossFn
	optimizer  func() optimizer.Interface
	load       gomlx.LoadFunc
	accumulate int
	checkpoint string // a directory
	keepLocal  bool
	noMetrics  bool
	afterBatch func(*program) // follows each micro-batch, in a loop or not
}

func adam() optimizer.Interface { return optimizer.Adam().LearningRate(0.01).Done() }

func sgd() optimizer.Interface {
	return optimizer.StochasticGradientDescent().WithDecay(false).WithLearningRate(0.1).Done()
}

// A program trains with Ringo if its backend is wrapped, and otherwise with GoMLX alone.
type program struct {
	*train.Loop
	ringo      *gomlx.Backend
	checkpoint *checkpoint.Handler
	afterBatch func(*program)
	metrics    map[int][]float64 // by loop step
	epochs     map[string]int    // without Ringo, the passes over each dataset
}

// newStore returns an empty store. Only the first rank 0 has the seed of a program without Ringo.
func newStore(backend compute.Backend) *model.Store {
	seed := 1
	if b, ok := backend.(*gomlx.Backend); ok && (b.Job().Rank() > 0 || b.Job().Joining()) {
		seed = 2 + b.Job().Rank()
	}

	store := model.NewStore()
	store.SetParam(model.ParamInitialSeed, int64(seed))
	return store
}

func newProgram(backend compute.Backend, o options) *program {
	return newProgramIn(backend, newStore(backend), o)
}

// resume is Backend.Resume for a program that may run without Ringo.
func resume(backend compute.Backend, saved *checkpoint.Handler, more ...any) error {
	b, ok := backend.(*gomlx.Backend)
	if !ok {
		return nil
	}

	if r, found := restarts.Load(b); found && saved == nil {
		saved = r.(*restart).attach(more)
	}
	return b.Resume(saved, more...)
}

// resumeProgram is newProgram after a call of Resume, which declares the program's store and more.
func resumeProgram(backend compute.Backend, o options, more ...any) (*program, error) {
	store := newStore(backend)
	saved := handlerIn(o.checkpoint, store)
	if err := resume(backend, saved, append([]any{store}, more...)...); err != nil {
		return nil, err
	}

	o.checkpoint = ""
	p := newProgramIn(backend, store, o)
	p.checkpoint = saved
	return p, nil
}

// handlerIn returns nil if dir is empty.
func handlerIn(dir string, store *model.Store) *checkpoint.Handler {
	if dir == "" {
		return nil
	}
	return must(checkpoint.Build(store).Dir(dir).Keep(2).Done())
}

func newProgramIn(backend compute.Backend, store *model.Store, o options) *program {
	if o.model == nil {
		o.model = network(nil)
	}
	if o.loss == nil {
		o.loss = loss.SparseCategoricalCrossEntropyLogits
	}
	if o.optimizer == nil {
		o.optimizer = adam
	}
	if o.afterBatch == nil {
		o.afterBatch = func(*program) {}
	}

	p := &program{afterBatch: o.afterBatch, metrics: map[int][]float64{}, epochs: map[string]int{}}
	p.ringo, _ = backend.(*gomlx.Backend)
	p.checkpoint = handlerIn(o.checkpoint, store)
	update := o.optimizer()
	if o.keepLocal && p.ringo != nil {
		update = p.ringo.KeepLocal(update)
	}

	accuracy := func() []metric.Interface {
		if o.noMetrics {
			return nil
		}
		return []metric.Interface{metric.NewSparseCategoricalAccuracy("accuracy", "acc")}
	}
	trainer := train.NewTrainer(backend, store, o.model, o.loss, update, accuracy(), accuracy())
	if o.accumulate > 0 {
		must(0, trainer.AccumulateGradients(o.accumulate))
	}

	p.Loop = train.NewLoop(trainer)
	p.OnStep("metrics", 0, func(loop *train.Loop, results []*tensors.Tensor) error {
		p.metrics[loop.LoopStep] = floats(results...)
		p.afterBatch(p)
		return nil
	})
	return p
}

func (p *program) shard(source train.Dataset) train.Dataset {
	if p.ringo == nil {
		return source
	}
	return p.ringo.Shard(p.Loop, gomlx.Epochs(source))
}

// shuffle is shard for a dataset that gets the epoch as its seed.
func (p *program) shuffle(source *dataset.InMemoryDataset) train.Dataset {
	if p.ringo == nil {
		return seededByEpoch{InMemoryDataset: source.Shuffle(), epochs: p.epochs}
	}
	return p.shard(source.Shuffle())
}

type seededByEpoch struct {
	*dataset.InMemoryDataset
	epochs map[string]int
}

func (d seededByEpoch) Iter() iter.Seq2[train.Batch, error] {
	d.WithRand(oldrand.New(oldrand.NewSource(int64(d.epochs[d.Name()]))))
	d.epochs[d.Name()]++
	return d.InMemoryDataset.Iter()
}

// sample is Backend.Sample for a loop that has started at step 0, and that has no other data.
func (p *program) sample(sampler *ddp.Sampler, load gomlx.LoadFunc) train.Dataset {
	if p.ringo == nil {
		return samples{batch: 1, load: func([]int) (train.Batch, error) { return load(sampler.Batch(p.LoopStep)) }}
	}
	return p.ringo.Sample(p.Loop, sampler, load)
}

func (p *program) concat(own train.Dataset) train.Dataset {
	return p.ringo.Concat(p.Loop, gomlx.Epochs(own))
}

func (p *program) save() error { return p.ringo.Save(p.checkpoint) }

// requestSave does what a schedule does when it fires on this rank.
func (p *program) requestSave() error { return p.ringo.SaveOnStepFn(p.checkpoint)(p.Loop, nil) }

// next is Backend.Next for a program that may run without Ringo.
func (p *program) next() error {
	if p.ringo == nil {
		return nil
	}
	return p.ringo.Next()
}

// iteration is an iteration with one step.
func (p *program) iteration(indices []int) error {
	if err := p.next(); err != nil {
		return err
	}
	return p.trainStep(indices)
}

func (p *program) trainStep(indices []int) error { return p.trainOn(must(load(indices))) }

func (p *program) trainOn(data train.Batch) error {
	var err error
	if p.ringo == nil {
		_, err = p.Trainer.TrainStep(data)
	} else {
		_, err = p.ringo.TrainStep(p.Trainer, data)
	}
	if err == nil {
		p.afterBatch(p)
	}
	return err
}

func (p *program) afterStep(f func()) {
	p.OnStep("test", 1, func(*train.Loop, []*tensors.Tensor) error {
		f()
		return nil
	})
}

func floats(all ...*tensors.Tensor) (values []float64) {
	for _, t := range all {
		t.MustConstFlatData(func(flat any) {
			for _, x := range reflect.ValueOf(flat).Seq2() {
				values = append(values, shapes.ConvertTo[float64](x.Interface()))
			}
		})
	}
	return values
}

// variables returns the floating-point variables of the model and the optimizer, by path.
func (p *program) variables() map[string][]float64 {
	all := map[string][]float64{}
	for v := range p.Trainer.Store().IterVariables() {
		if v.DType().IsFloat() && !strings.HasPrefix(v.Path(), "/metrics/") {
			all[v.Path()] = floats(v.MustValue())
		}
	}
	return all
}

// assertVariables checks that got has the variables of want.
func assertVariables(t *testing.T, want, got map[string][]float64, tolerance float64) {
	t.Helper()
	assert.Equal(t, slices.Sorted(maps.Keys(want)), slices.Sorted(maps.Keys(got)))
	for path, values := range want {
		if !assert.InDeltaSlice(t, values, got[path], tolerance, "variable %s", path) {
			return
		}
	}
}

// assertSame checks that got has the variables of want, and its metrics for the steps that got ran.
func assertSame(t *testing.T, want, got *program, tolerance float64) {
	t.Helper()
	assertVariables(t, want.variables(), got.variables(), tolerance)
	for step, values := range got.metrics {
		if !assert.InDeltaSlice(t, want.metrics[step], values, tolerance, "metrics of step %d", step) {
			return
		}
	}
}

// runSteps trains a new program on consecutive batches.
func runSteps(backend compute.Backend, o options, batch, steps int) (*program, error) {
	p := newProgram(backend, o)
	_, err := p.RunSteps(p.shard(samples{batch: batch, load: o.load}), steps)
	return p, err
}

// reference is runSteps without Ringo.
func reference(o options, batch, steps int) *program {
	return must(runSteps(plainBackend(), o, batch, steps))
}

// results collects a value from each rank.
type results[T any] struct {
	mu  sync.Mutex
	all []T
}

func (r *results[T]) add(value T) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.all = append(r.all, value)
}

// A jobLog collects the lines that the ranks log.
type jobLog struct{ results[string] }

func (l *jobLog) Write(line []byte) (int, error) {
	l.add(string(line))
	return len(line), nil
}

// option makes a cluster log to l.
func (l *jobLog) option() allreducetest.Option {
	return allreducetest.Configure(func(c *allreduce.Config) { c.Logger = slog.New(slog.NewTextHandler(l, nil)) })
}

// containing returns the lines that contain text.
func (l *jobLog) containing(text string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(l.all), func(line string) bool { return !strings.Contains(line, text) })
}

// inFloat32 returns a model that converts its input first.
func inFloat32(inner train.ModelFn) train.ModelFn {
	return func(scope *model.Scope, spec any, inputs []*graph.Node) []*graph.Node {
		return inner(scope, spec, []*graph.Node{graph.ConvertDType(inputs[0], dtypes.Float32)})
	}
}

// weights returns the trainable variables of a float32 model, in the order of their creation.
func (p *program) weights() (all []float32) {
	for v := range p.Trainer.Store().IterVariables() {
		if v.Trainable {
			all = append(all, tensors.MustCopyFlatData[float32](v.MustValue())...)
		}
	}
	return all
}
