package ddp

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// staleAdvice follows the description of a stale tensor.
const staleAdvice = "has not changed despite nonzero gradients; if its array has moved, is frozen or has had no effective update " +
	"yet, as in a warm-up, implement ddp.State with a method that returns the current arrays, instead of using ddp.Tensors"

// A viewWatch notices when a state of type Tensors is stale: it refers to arrays that the program no longer
// uses, as when an optimizer allocates new weights in each update. The old arrays never change and are equal on
// all ranks, so they pass every check, and a checkpoint or a joining rank would receive old weights.
//
// The sign of staleness is a tensor that has not changed although its gradient was not zero. The job then passes
// its state neither to a checkpoint nor to a joining rank. Frozen weights look the same, but a viewWatch does not
// watch other types of State, so a program with frozen weights can implement State itself.
type viewWatch struct {
	initial   []uint32          // the checksums at this rank's first step
	least     []float64         // for each tensor, the result of leastGradients at that step
	since     int               // the first step
	gradients []watchedGradient // those that were not zero
	reviewed  bool              // the time for the warning has passed
}

// A watchedGradient describes the first mean of a gradient that was not zero.
type watchedGradient struct {
	bytes   int
	largest float64 // absolute value of an element
}

// A watchedTensor is a tensor of the state with what has happened to it since the first step.
type watchedTensor struct {
	Tensor
	bytes   int     // for a part, of the whole tensor
	least   float64 // see leastGradients
	changed bool
}

// hasEvidence reports whether w, which may be nil, can judge a state with the given number of tensors.
func (w *viewWatch) hasEvidence(tensors int) bool {
	return w != nil && len(w.gradients) > 0 && tensors == len(w.initial)
}

// findStale describes a tensor that should have changed, or returns "". sums holds their checksums.
func (w *viewWatch) findStale(tensors []Tensor, sums []uint32) string {
	if !w.hasEvidence(len(tensors)) {
		return ""
	}

	watched := make([]watchedTensor, len(tensors))
	for i, t := range tensors {
		watched[i] = watchedTensor{Tensor: t, bytes: t.memory().Len(), least: w.least[i], changed: sums[i] != w.initial[i]}
	}
	return w.judge(watched)
}

// judge describes a tensor that should have changed, or returns "".
//
// Nothing tells which tensor a gradient belongs to, so judge matches them by size. That is ambiguous,
// because the optimizer's arrays, such as momentum, have the same size as the weights.
func (w *viewWatch) judge(tensors []watchedTensor) string {
	gradients, changed, unchanged := sizeCounts{}, sizeCounts{}, sizeCounts{}
	for _, g := range w.gradients {
		gradients[g.bytes]++
	}

	var suspects []watchedTensor
	for _, t := range tensors {
		switch {
		case t.bytes == 0: // it only has a name, like that of Sampler.Tensor
		case isCounter(t.Tensor):
		case t.changed:
			changed[t.bytes]++
		default:
			unchanged[t.bytes]++
			suspects = append(suspects, t)
		}
	}

	// An optimizer updates the same number of arrays for each gradient, for example the weights and two moments.
	// Estimate that number from the size with the most changed arrays per gradient. If fewer arrays of another
	// size have changed, an unchanged tensor of that size is stale.
	arraysPerGradient := 1
	for size, n := range gradients {
		arraysPerGradient = max(arraysPerGradient, (changed[size]+n-1)/n)
	}

	// If there is an unchanged tensor for every gradient, all weights may be stale, and the tensors that have
	// changed may be only the optimizer's.
	couldBeAll := unchanged.contains(gradients)
	for _, t := range suspects {
		if gradients[t.bytes] == 0 {
			continue
		}

		want := arraysPerGradient * w.gradientsThatMove(t)[t.bytes]
		if want > 0 && (couldBeAll || changed[t.bytes] < want) {
			return t.String()
		}
	}

	// Matching by size fails if one gradient covers several tensors, or if the tensors have a smaller element type
	// than the gradient. So also compare the total bytes.
	const maxRatio = 4 // of float64 to float16
	tooLittleFor := func(c sizeCounts) bool { return changed.bytes()*maxRatio < c.bytes() || unchanged.bytes() == c.bytes() }
	for _, t := range suspects {
		if tooLittleFor(gradients) && tooLittleFor(w.gradientsThatMove(t)) {
			return t.String()
		}
	}
	return ""
}

// isCounter reports whether t has wide integers, which no gradient updates. Narrow integers may hold the bits of
// floating-point numbers.
func isCounter(t Tensor) bool {
	wide := []reduce.Type{reduce.Int32, reduce.Uint32, reduce.Int64, reduce.Uint64}
	return slices.ContainsFunc(wide, func(element reduce.Type) bool { return t.Type == element.String() })
}

// gradientsThatMove counts the gradients that are large enough to change t, should it hold their weights.
func (w *viewWatch) gradientsThatMove(t watchedTensor) sizeCounts {
	counts := sizeCounts{}
	for _, g := range w.gradients {
		if g.largest >= t.least {
			counts[g.bytes]++
		}
	}
	return counts
}

// leastGradients returns for each tensor the smallest gradient that should change it.
//
// A job may resume with a model that has converged. Its gradients are then rounding errors, and an update is too small to
// change a weight. A gradient therefore counts only if it reaches the first half of the digits of the tensor's largest
// element, which leaves the other half for the learning rate.
func leastGradients(tensors []Tensor) ([]float64, error) {
	var copier copier
	defer copier.close()

	least := make([]float64, len(tensors))
	for i, t := range tensors {
		largest, err := copier.largest(t)
		if err != nil {
			return nil, err
		}

		least[i] = largest * 0x1p-12
		if t.Type == reduce.Float64.String() {
			least[i] = largest * 0x1p-26
		}
	}
	return least, nil
}

// largestOf returns the largest absolute value among the numbers in data. It skips NaNs.
func largestOf[T float32 | float64](data []byte) (largest float64) {
	// The bytes of a Tensor need not be aligned, so they pass through a buffer.
	var buffer [1024]T
	raw := mem.Of(buffer[:]).Bytes()
	for piece := range slices.Chunk(data, len(raw)) {
		n := copy(raw, piece) / reduce.TypeOf[T]().Size()
		for _, x := range buffer[:n] {
			if abs := math.Abs(float64(x)); abs > largest {
				largest = abs
			}
		}
	}
	return largest
}

// sizeCounts holds numbers of arrays by their size in bytes.
type sizeCounts map[int]int

func (c sizeCounts) contains(other sizeCounts) bool {
	for size, n := range other {
		if c[size] < n {
			return false
		}
	}
	return true
}

func (c sizeCounts) bytes() (total int) {
	for size, n := range c {
		total += size * n
	}
	return total
}

// viewsOf returns the tensors of state if it has a type that a viewWatch watches, and otherwise nil.
func viewsOf(state State) Tensors {
	switch state := state.(type) {
	case Tensors:
		return state
	case *Tensors:
		return *state
	}
	return nil
}

// watchViews follows each successful Next. It takes the first checksums and, Config.CheckEvery steps later,
// warns of a stale tensor, so that the user learns of it long before a rare checkpoint fails. It does not warn in a
// sharded job, where no rank can judge alone.
func (j *Job) watchViews() error {
	tensors := viewsOf(j.state)
	w := j.views
	reviewIsDue := w != nil && !w.reviewed && j.leader && !j.history.sharded &&
		j.cfg.CheckEvery > 0 && j.step-w.since >= j.cfg.CheckEvery
	if len(tensors) == 0 || (w != nil && !reviewIsDue) {
		return nil
	}

	sums, err := checksumsOf(tensors)
	if err != nil {
		return j.fail(err)
	}
	if w == nil {
		least, err := leastGradients(tensors)
		if err != nil {
			return j.fail(err)
		}
		j.views = &viewWatch{initial: sums, least: least, since: j.step}
		return nil
	}

	w.reviewed = true
	if stale := w.findStale(tensors, sums); stale != "" {
		j.logger().Warn("no rank can join and Checkpoint will fail, because a tensor "+staleAdvice, "tensor", stale)
	}
	return nil
}

func checksumsOf(tensors []Tensor) ([]uint32, error) {
	var copier copier
	defer copier.close()
	return copier.checksums(tensors)
}

// rejectStale returns an error if a tensor of state, which has no parts, is stale. sums has the checksums of its tensors.
func (j *Job) rejectStale(state State, sums []uint32) error {
	return staleError(j.views.findStale(viewsOf(state), sums))
}

// rejectStaleParts is rejectStale for a state with parts. All ranks must call it, and only root gets a
// failure. err is an error of the attempt.
//
// The gradient may well be zero for all elements of one part, as for the rare words of an embedding table. A sharded
// tensor therefore counts as changed if any of its parts has changed.
func (j *Job) rejectStaleParts(ctx context.Context, state State, sums []uint32, l *layout, root int) (failure, err error) {
	tensors := viewsOf(state)
	canJudge := j.views.hasEvidence(len(tensors))

	changes := make([]uint8, len(l.tensors))
	if canJudge {
		for i, sum := range sums {
			if sum != j.views.initial[i] {
				changes[i] = 1
			}
		}
	}
	if err := allreduce.AllReduce(ctx, j.group, changes, reduce.Max); err != nil || !canJudge || j.rank != root {
		return nil, err
	}

	watched := make([]watchedTensor, len(tensors))
	for i, t := range tensors {
		watched[i] = watchedTensor{Tensor: t, bytes: t.memory().Len(), least: j.views.least[i], changed: changes[i] != 0}
		if t.isPart() {
			watched[i].bytes = l.sizes[i]
		}
	}
	return staleError(j.views.judge(watched)), nil
}

// staleError returns nil if stale is "".
func staleError(stale string) error {
	if stale == "" {
		return nil
	}
	return fmt.Errorf("%w: tensor %s %s", allreduce.ErrInvalid, stale, staleAdvice)
}
