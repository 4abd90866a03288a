// Package gorgonia makes a Gorgonia program data-parallel by wrapping its solver:
//
//	job, err := ddp.Join(ctx, ddp.Config{})
//	defer func() { err = errors.Join(err, job.Close()) }()
//	solver, err := gorgonia.ResumeSolver[float32](ctx, job, "checkpoints", sampler, gg.NewVanillaSolver(), weights)
//	defer func() { err = errors.Join(err, solver.Close()) }()
//	for job.Step() < steps {
//		shard := sampler.Shard(job)
//		// Run the machine on the shard, in pieces that are padded to the graph's size and masked.
//		solver.Samples = len(shard)
//		if err := solver.Step(gg.NodesToValueGrads(weights)); err != nil && !errors.Is(err, ddp.ErrRepeat) {
//			return err
//		}
//	}
//	err = solver.Checkpoint()
//
// Here gg is gorgonia.org/gorgonia. The example is the complete program. Gorgonia has no hook in the
// backward pass, so communication starts after it. Only values in host memory are supported.
//
// If a rank fails during a step, [Solver.Step] returns [ddp.ErrRepeat]. The job stays at that step, so the loop above
// computes the same batch again on the remaining ranks.
//
// Under a scheduler such as "ringsim deploy", the solver reports the step and the cost; see
// [ddp.Job.ReportLoss]. If a step runs the machine several times, that is the cost of the last run only.
//
// See docs/guides/training-runtimes.md for a guide.
package gorgonia

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	gg "gorgonia.org/gorgonia"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/adapter"
	"github.com/ringo-ccl/ringo/mem"
)

// A Solver applies another solver to the mean gradient of all ranks. It is not safe for concurrent use.
type Solver[T ddp.Float] struct {
	// Samples is the weight of this rank's gradient in the next Step, normally the number of samples
	// over which its cost is the mean. It may be 0. The initial value, 1, suits equal batches.
	Samples int
	// Steps is the step at which training will end, or 0 if unknown. It only tells the job's scheduler
	// how much work is left.
	Steps int

	ctx     context.Context // Gorgonia's interface cannot pass one
	job     *ddp.Job
	state   state[T]
	reducer *ddp.Reducer[T]
	cost    func() *gg.Node // calls findCost once; the graph may be incomplete until the first Step

	repeating bool // the latest Step has returned ErrRepeat
}

// NewSolver synchronizes the weights, whose values must have the element type T, and starts the first
// step; see [ddp.Job.Next]. ctx also applies to Step. The caller closes the solver and the job.
// The solver starts all steps of the job, so a job can have only one, which must get all weights.
//
// Gorgonia's solvers keep their state private, so a rank can join a running job only if inner is a
// VanillaSolver or implements [ddp.State], as [Adam] does. With any solver, the job survives failures.
func NewSolver[T ddp.Float](ctx context.Context, job *ddp.Job, inner gg.Solver, weights gg.Nodes) (*Solver[T], error) {
	s, err := newSolver[T](ctx, job, inner, weights)
	if err != nil {
		return nil, refuse(job, err)
	}
	if err := s.start(); err != nil {
		return nil, err
	}
	return s, nil
}

// ResumeSolver is like [NewSolver], but first loads the weights, the state of inner and the job's step from
// the latest checkpoint in dir, if there is one; see [ddp.Job.Resume]. [Solver.Checkpoint] writes to dir.
//
// The checkpoints record sampler, so ResumeSolver fails if it differs from that of the job that wrote them; see
// [ddp.Sampler.Tensor]. Pass nil if the program selects its samples in another way.
//
// It returns [allreduce.ErrNotSupported] unless inner is a VanillaSolver or implements [ddp.State], because
// any other solver would resume with its initial state.
func ResumeSolver[T ddp.Float](ctx context.Context, job *ddp.Job, dir string, sampler *ddp.Sampler,
	inner gg.Solver, weights gg.Nodes,
) (*Solver[T], error) {
	if hasPrivateState(inner) {
		return nil, refuse(job, privateStateError("a checkpoint cannot hold", inner))
	}
	s, err := newSolver[T](ctx, job, inner, weights)
	if err != nil {
		return nil, refuse(job, err)
	}

	s.state.sampler = sampler
	if err := job.Resume(ctx, dir, &s.state); err != nil {
		return nil, err
	}
	if err := s.start(); err != nil {
		return nil, err
	}
	return s, nil
}

// refuse returns err. A joining rank first leaves with it, so that the others do not wait for that rank, and
// the launcher does not replace it.
func refuse(job *ddp.Job, err error) error {
	if job.Joining() {
		job.Abort(err)
	}
	return err
}

// newSolver checks the arguments without communicating.
func newSolver[T ddp.Float](ctx context.Context, job *ddp.Job, inner gg.Solver, weights gg.Nodes) (*Solver[T], error) {
	if job.Joining() && hasPrivateState(inner) {
		return nil, privateStateError("a joining rank cannot receive", inner)
	}

	s := &Solver[T]{
		Samples: 1,
		ctx:     ctx,
		job:     job,
		state:   state[T]{weights: slices.Clone(weights), solver: inner},
	}
	s.cost = sync.OnceValue(s.findCost)

	// Next does not read the weights if the job has one rank.
	if _, err := s.state.Tensors(); err != nil {
		return nil, err
	}

	// Only the first Next copies the weights, and a joining rank receives those of one solver.
	if adapter.Of(job).Started() {
		return nil, fmt.Errorf("ddp/gorgonia: %w: cannot add the solver %T to a job that already has a solver or has "+
			"called Next; pass the weights of all models to one call of NewSolver", allreduce.ErrNotSupported, inner)
	}
	return s, nil
}

// start starts the first step.
func (s *Solver[T]) start() (err error) {
	if err := s.job.Next(s.ctx, &s.state); err != nil {
		return err
	}

	sizes := make([]int, len(s.state.weights))
	for i, w := range s.state.weights {
		sizes[i] = size(w)
	}
	s.reducer, err = ddp.NewReducer[T](s.ctx, s.job, sizes)
	return err
}

func privateStateError(problem string, solver gg.Solver) error {
	return fmt.Errorf("ddp/gorgonia: %w: %s the private state of %T; use NewAdam or another solver that implements ddp.State",
		allreduce.ErrNotSupported, problem, solver)
}

// hasPrivateState reports whether solver may have state that a job cannot copy.
func hasPrivateState(solver gg.Solver) bool {
	switch solver.(type) {
	case ddp.State, *gg.VanillaSolver:
		return false
	}
	return true
}

// Step averages the gradients, updates the weights and starts the next step. model must hold the
// weights passed to NewSolver, in the same order. If the error is [ddp.ErrStopped] or [ddp.ErrLeft], the
// update has taken effect. If no rank has samples, the gradients are zero.
//
// If a rank has failed and its samples are missing, Step only clears the gradients, and returns [ddp.ErrRepeat] on all
// ranks. The weights and [ddp.Job.Step] stay as they are. The program must compute the same batch again, with its new
// shard, and call Step again.
//
// Step returns [allreduce.ErrInvalid] if the weights or the state of the inner solver have changed since
// [Solver.Checkpoint]; see [ddp.Job.Checkpoint].
func (s *Solver[T]) Step(model []gg.ValueGrad) error {
	gradients, err := gradientsOf[T](s.state.weights, model)
	if err != nil {
		return err
	}

	s.reducer.Begin(s.ctx, s.Samples)
	for i, gradient := range gradients {
		s.reducer.Ready(i, gradient)
	}
	_, err = s.reducer.Wait()
	s.repeating = errors.Is(err, ddp.ErrRepeat)
	if s.repeating {
		return s.prepareRepetition(gradients)
	}
	if err != nil {
		return err
	}

	// This comes after the reduction, because a recovery before it would invalidate the program's shard.
	if err := adapter.Of(s.job).VerifyCheckpoint(s.ctx); errors.Is(err, allreduce.ErrInvalid) {
		return fmt.Errorf("%w; with Gorgonia, make the change in the Step method of the inner solver", err)
	} else if err != nil {
		return err
	}

	for i, gradient := range gradients {
		mem.Copy(gradient, s.reducer.Mean(i))
	}
	if err := s.state.solver.Step(model); err != nil {
		return err
	}

	s.reportCost()
	return s.job.Next(s.ctx, &s.state)
}

// prepareRepetition ends a Step that lacks samples.
//
// Gorgonia calls a solver only after the backward pass, so the adapter cannot use Reducer.Run. It does not
// complete the step without the missing samples either, because the model would then depend on when ranks
// fail.
func (s *Solver[T]) prepareRepetition(gradients [][]T) error {
	// The machine adds to the gradients, and it is the inner solver that normally clears them.
	for _, gradient := range gradients {
		mem.Clear(gradient)
	}
	return fmt.Errorf("ddp/gorgonia: step %d: %w; compute the same batch again with the new shards; "+
		"a loop that ends by Job.Step only has to continue after ddp.ErrRepeat", s.job.Step(), ddp.ErrRepeat)
}

// Checkpoint writes the weights, the inner solver's state and the job's step to the directory of
// [ResumeSolver]; see [ddp.Job.Checkpoint]. All ranks must call it.
//
// Call it at the top of the loop, after the loop, or after [ddp.ErrStopped]. Step admits joining ranks at its
// end, and these begin at the top of the loop, so they would miss a call that follows Step inside the loop.
func (s *Solver[T]) Checkpoint() error { return s.job.Checkpoint(s.ctx, &s.state) }

// reportCost passes the cost of this rank's samples to the job's scheduler, if there is one.
func (s *Solver[T]) reportCost() {
	if !adapter.Of(s.job).Scheduled() || s.Samples == 0 || s.cost() == nil {
		return
	}
	if loss, ok := scalarOf(s.cost().Value()); ok {
		s.job.ReportLoss(loss, s.Steps)
	}
}

// findCost returns the node that training minimizes. Unless there is exactly one, it warns and returns nil.
func (s *Solver[T]) findCost() *gg.Node {
	costs := costsOf(s.state.weights)
	if len(costs) != 1 {
		adapter.Of(s.job).Logger().Warn("the scheduler gets no loss, because the graph does not have exactly one cost; "+
			"call Job.ReportLoss", "costs", len(costs))
		return nil
	}
	return costs[0]
}

var errNotRepeated = fmt.Errorf("ddp/gorgonia: %w: the program has not repeated the step for which it got ddp.ErrRepeat",
	allreduce.ErrInvalid)

// Close frees the solver's buffers. It returns [allreduce.ErrInvalid] if the loop has ended instead of repeating a
// step; see [Solver.Step].
func (s *Solver[T]) Close() error {
	err := s.reducer.Close()
	if s.repeating && s.job.Err() == nil {
		return errors.Join(errNotRepeated, err)
	}
	return err
}

// state is the [ddp.State] of a Solver.
type state[T ddp.Float] struct {
	weights gg.Nodes
	solver  gg.Solver
	sampler *ddp.Sampler // may be nil
}

func (s *state[T]) Tensors() (list []ddp.Tensor, err error) {
	for _, w := range s.weights {
		data, err := elements[T](w, w.Value())
		if err != nil {
			return nil, err
		}
		list = append(list, ddp.NewTensor(w.Name(), data, w.Shape()...))
	}

	if s.sampler != nil {
		list = append(list, s.sampler.Tensor())
	}

	// A joining rank with another solver would make the whole job diverge.
	list = append(list, ddp.Tensor{Name: "solver", Type: fmt.Sprintf("%T", s.solver)})

	solver, ok := s.solver.(ddp.State)
	if !ok {
		return list, nil
	}
	solverTensors, err := solver.Tensors()
	return append(list, solverTensors...), err
}

// gradientsOf returns the memory of the gradients, after checking that model consists of weights.
func gradientsOf[T ddp.Float](weights gg.Nodes, model []gg.ValueGrad) ([][]T, error) {
	if !slices.EqualFunc(weights, model, func(w *gg.Node, m gg.ValueGrad) bool { return m == w }) {
		return nil, fmt.Errorf("ddp/gorgonia: %w: Step needs the %d nodes for which the solver was created, in the same order",
			allreduce.ErrInvalid, len(weights))
	}

	gradients := make([][]T, len(weights))
	for i, w := range weights {
		gradient, err := w.Grad()
		if err != nil {
			return nil, fmt.Errorf("ddp/gorgonia: node %q: %w", w.Name(), err)
		}
		if gradients[i], err = elements[T](w, gradient); err != nil {
			return nil, err
		}
	}
	return gradients, nil
}
