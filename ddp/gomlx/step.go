package gomlx

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/gomlx/gomlx/backends"
	"github.com/gomlx/gomlx/pkg/core/dtypes"
	"github.com/gomlx/gomlx/pkg/core/shapes"
	"github.com/gomlx/gomlx/pkg/core/tensors"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
)

// A step is the backends.Executable of a training step.
type step struct {
	backend  *Backend
	recorder *recorder
	reducer  reducer
	stages   []*stage // the last one is the update
	err      error    // from compile
}

func (s *step) Inputs() ([]string, []shapes.Shape) {
	return s.recorder.names, shapesOf(s.recorder.parameters)
}

func (s *step) Outputs() []shapes.Shape { return shapesOf(s.recorder.results) }

func shapesOf(values []*value) []shapes.Shape {
	list := make([]shapes.Shape, len(values))
	for i, v := range values {
		if v != nil { // nil for the result of an unsupported operation
			list[i] = v.shape
		}
	}
	return list
}

func (s *step) Finalize() {
	for _, st := range s.stages {
		if st.executable != nil {
			st.executable.Finalize()
		}
	}
}

func (s *step) Execute(inputs []backends.Buffer, donate []bool, device backends.DeviceNum) ([]backends.Buffer, error) {
	parameters := s.recorder.parameters
	for i, v := range parameters {
		v.buffer, v.borrowed = inputs[i], true
	}
	if err := s.computeMeans(device); err != nil {
		return nil, errors.Join(err, s.restoreVariables(inputs, donate))
	}
	for i, donated := range donate {
		parameters[i].borrowed = !donated
	}
	return s.stages[len(s.stages)-1].execute(device)
}

// computeMeans runs the stages before the update. Each overlaps the communication of the previous ones.
func (s *step) computeMeans(device backends.DeviceNum) error {
	b := s.backend
	shard, batchSize := b.claimed.shard, b.claimed.batch
	b.started, b.claimed = false, claims{}
	if s.err != nil || batchSize == 0 {
		return cmp.Or(s.err, errNotSharded)
	}
	s.reducer.Begin(b.ctx, shard)
	gradients := make([]any, 0, len(s.recorder.means))
	for _, st := range s.stages[:len(s.stages)-1] {
		buffers, err := st.execute(device)
		if err != nil {
			return errors.Join(err, b.Close()) // the other ranks must not wait for this one
		}
		for _, buffer := range buffers {
			data, err := b.BufferData(buffer)
			if err != nil {
				return errors.Join(err, b.Close())
			}
			s.recorder.means[len(gradients)].buffer = buffer
			s.reducer.ready(len(gradients), data)
			gradients = append(gradients, data)
		}
	}
	samples, err := s.reducer.Wait()
	if err != nil {
		return err
	}
	s.reducer.copyMeans(gradients)
	b.lost += max(batchSize-samples, 0)
	return nil
}

// restoreVariables returns donated buffers to their variables, which GoMLX has already cleared, so that
// the program can still save a checkpoint.
func (s *step) restoreVariables(inputs []backends.Buffer, donate []bool) error {
	for v := range s.backend.state.context.IterVariables() {
		if i := slices.Index(s.recorder.names, v.ParameterName()); i >= 0 && i < len(donate) && donate[i] {
			t, err := tensors.FromBuffer(s.backend, inputs[i])
			if err == nil {
				err = v.SetValue(t)
			}
			if err != nil {
				return fmt.Errorf("restore variable %s: %w", v.ScopeAndName(), err)
			}
		}
	}
	return nil
}

// execute runs st and returns its results. It donates the buffers that no later stage needs.
func (st *stage) execute(device backends.DeviceNum) ([]backends.Buffer, error) {
	inputs, donate := make([]backends.Buffer, len(st.inputs)), make([]bool, len(st.inputs))
	for i, v := range st.inputs {
		if inputs[i] = v.buffer; v.lastUse == st {
			v.buffer, donate[i] = nil, !v.borrowed
		}
	}
	outputs, err := st.executable.Execute(inputs, donate, device)
	if err != nil {
		return nil, err
	}
	for i, v := range st.exports {
		v.buffer = outputs[len(st.results)+i]
	}
	return outputs[:len(st.results)], nil
}

// reducer is a ddp.Reducer of either element type. It takes slices as GoMLX returns them.
type reducer interface {
	Bucket(i int) int
	Begin(ctx context.Context, samples int)
	ready(i int, gradient any)
	Wait() (samples int, err error)
	copyMeans(dst []any)
	Close() error
}

type typedReducer[T ddp.Float] struct{ *ddp.Reducer[T] }

func newReducer[T ddp.Float](b *Backend, sizes []int) (reducer, error) {
	r, err := ddp.NewReducer[T](b.ctx, b.job, sizes)
	return typedReducer[T]{r}, err
}

func (r typedReducer[T]) ready(i int, gradient any) { r.Ready(i, gradient.([]T)) }

func (r typedReducer[T]) copyMeans(dst []any) {
	for i, gradient := range dst {
		preempt.Copy(gradient.([]T), r.Mean(i))
	}
}

// reducerFor returns a reducer for values that are all float32 or all float64.
func (b *Backend) reducerFor(values []*value) (reducer, error) {
	layout := fmt.Sprint(shapesOf(values))
	if r := b.reducers[layout]; r != nil {
		return r, nil
	}
	sizes := make([]int, len(values))
	for i, v := range values {
		sizes[i] = v.shape.Size()
	}
	create := newReducer[float32]
	if values[0].shape.DType == dtypes.Float64 {
		create = newReducer[float64]
	}
	r, err := create(b, sizes)
	if err == nil {
		b.reducers[layout] = r
	}
	return r, err
}
