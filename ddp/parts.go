package ddp

// The index of a checkpoint describes each sharded tensor whole, as if one process had it. A rank can read any range
// of its bytes, whichever files they are in, so any number of ranks can resume from it.

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
)

// Part returns t as this rank's part of a sharded tensor with total elements, such as a moment of a sharded
// optimizer. t holds the elements from offset on, in row-major order. Every rank must declare a part, which may be
// empty, and each element must be in exactly one of them. The parts must be in the state that the program passes to
// [Job.Resume] and to its first [Job.Next], and that state must not be a [Restorer].
//
// If t has several axes, it must consist of whole rows of the sharded tensor. All axes but the first must then be the same
// on all ranks and in the checkpoint, unless that has the tensor with only one axis. Give a part one axis to divide
// the tensor anywhere else.
//
// total must not depend on the number of ranks, or the survivors of a failure cannot resume; see [Tensor.Local].
//
// The job never compares a part, nor replaces it with that of another rank. [Job.Checkpoint] saves the parts of all
// ranks, and Resume gives each rank the elements that it declares then, on any number of ranks. No rank needs
// memory for the whole tensor.
//
// The parts belong to the current ranks. When those change, the job's calls return [ErrRanksChanged].
func (t Tensor) Part(offset, total int) Tensor {
	t.Offset = offset
	t.Total = total
	return t
}

// isPart also reports true for an invalid declaration, so that it gets an error and is not taken for a replica.
func (t Tensor) isPart() bool { return t.Offset != 0 || t.Total != 0 }

// isReplicated reports whether t must be the same on all ranks.
func (t Tensor) isReplicated() bool { return !t.Local && !t.isPart() }

// declareParts notes whether state, with which the job is about to start, has any parts.
func (j *Job) declareParts(state State) {
	_, isRestorer := state.(Restorer)
	if isRestorer || j.origin != initial || j.history.sharded {
		return
	}

	tensors, _ := state.Tensors() // a call that needs the tensors reports the error
	j.history.sharded = slices.ContainsFunc(tensors, Tensor.isPart)

	// The program may have divided its tensors before an earlier call lost a rank.
	if j.history.sharded && j.history.changedIn > 0 {
		j.markChange()
	}
}

// tensorsOf returns the tensors of state. It rejects parts that declareParts has not seen, because the job would not
// notice their loss.
func (j *Job) tensorsOf(state State) ([]Tensor, error) {
	tensors, err := state.Tensors()
	if err != nil {
		return nil, err
	}

	// A joining rank is left to the comparison with the other ranks, whose error shows the difference.
	if i := slices.IndexFunc(tensors, Tensor.isPart); i >= 0 && !j.history.sharded && !j.Joining() {
		return nil, invalidf("tensor %v is new, or belongs to a Restorer; declare all parts before Resume and the first Next, "+
			"in a state that does not implement Restorer", tensors[i])
	}
	return tensors, nil
}

// An extent says where one rank's part lies in the whole tensor.
type extent struct {
	rank             int
	offset, elements int
	bytes            int
}

// gatherExtents returns the extents of all ranks by tensor, with none for a tensor that is not a part. All ranks must
// call it with matching tensors. A joining rank has nothing to save, so its parts count as empty.
func (j *Job) gatherExtents(ctx context.Context, tensors []Tensor) ([][]extent, error) {
	var own []extent
	var parts []int
	for i, t := range tensors {
		if !t.isPart() {
			continue
		}

		e := extent{rank: j.rank}
		if !j.Joining() {
			e = extent{rank: j.rank, offset: t.Offset, elements: countElements(t.Shape), bytes: t.memory().Len()}
		}
		own = append(own, e)
		parts = append(parts, i)
	}

	all := make([]extent, j.size*len(own))
	if err := allreduce.AllGather(ctx, j.group, all, own); err != nil {
		return nil, err
	}

	byTensor := make([][]extent, len(tensors))
	for k, e := range all {
		i := parts[k%len(parts)]
		if e.elements != 0 || e.bytes != 0 {
			byTensor[i] = append(byTensor[i], e)
		}
	}
	for _, extents := range byTensor {
		slices.SortStableFunc(extents, func(a, b extent) int { return cmp.Compare(a.offset, b.offset) })
	}
	return byTensor, nil
}

// gatherRows returns the shape of a row by tensor, which is all axes of a part but the first. It has none for a tensor
// whose parts are all empty or have one axis. All ranks must call it with matching tensors. Ranks whose rows differ get an
// error as from requireAgreement.
func (j *Job) gatherRows(ctx context.Context, tensors []Tensor) ([][]int, error) {
	own := make([][]int, len(tensors))
	for i, t := range tensors {
		if t.isPart() && len(t.Shape) > 1 && countElements(t.Shape) > 0 {
			own[i] = t.Shape[1:]
		}
	}
	all, err := allreduce.AllGatherValue(ctx, j.group, own)
	if err != nil {
		return nil, err
	}

	rows := make([][]int, len(tensors))
	for i, t := range tensors {
		hasRows := func(rank int) bool { return i < len(all[rank]) && len(all[rank][i]) > 0 }
		reference := j.seniorAmong(func(rank int) bool { return hasRows(rank) && j.statuses[rank].origin != late })
		if reference < 0 {
			continue
		}
		rows[i] = all[reference][i]

		differs := func(rank int) bool { return hasRows(rank) && !slices.Equal(all[rank][i], rows[i]) }
		err := j.requireAgreement(reference, differs, func(rank int) error {
			return fmt.Errorf("%w: tensor %q has rows of the shape %v on rank %d, but %v on rank %d; %s", allreduce.ErrMismatch,
				t.Name, all[rank][i], j.launchRankOf(rank), rows[i], j.launchRankOf(reference), rowAdvice)
		})
		if err != nil {
			return nil, err
		}
	}
	return rows, nil
}

const rowAdvice = "divide the tensor along its first axis, or give its parts only one axis"

// wholeShape returns the shape of the sharded tensor of t, whose rows have the given shape, or an error unless each of
// its extents consists of such rows. Without a shape for its rows, the tensor has one axis.
func (j *Job) wholeShape(t Tensor, row []int, extents []extent) ([]int, error) {
	n := countElements(row)
	for _, e := range extents {
		if n <= 0 || e.elements%n != 0 { // the extents cover the tensor, so the offsets need no check
			return nil, fmt.Errorf("%w: tensor %q has rows of the shape %v, but the part of rank %d has %d elements; %s",
				allreduce.ErrInvalid, t.Name, row, j.launchRankOf(e.rank), e.elements, rowAdvice)
		}
	}
	return append([]int{t.Total / n}, row...), nil
}

func countElements(shape []int) int {
	n := 1
	for _, length := range shape {
		n *= length
	}
	return n
}

// checkCoverage returns an error unless the extents, which are sorted and not empty, hold each element of the whole
// tensor of t exactly once.
func (j *Job) checkCoverage(t Tensor, extents []extent) error {
	invalid := func(format string, args ...any) error {
		return fmt.Errorf("%w: tensor %q: %s; the parts must hold each of its %d elements exactly once",
			allreduce.ErrInvalid, t.Name, fmt.Sprintf(format, args...), t.Total)
	}
	if t.Total <= 0 {
		return invalid("Total is not positive")
	}

	next := 0
	for i, e := range extents {
		rank := j.launchRankOf(e.rank)
		switch {
		case e.elements <= 0 || e.bytes != e.elements*(extents[0].bytes/extents[0].elements):
			return invalid("the part of rank %d has %d bytes, but a Shape with %d elements", rank, e.bytes, e.elements)
		case e.offset < 0 || e.offset > t.Total-e.elements:
			return invalid("the part of rank %d has %d elements from offset %d", rank, e.elements, e.offset)
		case e.offset < next:
			return invalid("ranks %d and %d both have element %d", j.launchRankOf(extents[i-1].rank), rank, e.offset)
		case e.offset > next:
			return invalid("no rank has the elements %d to %d", next, e.offset-1)
		}
		next += e.elements
	}

	if next < t.Total {
		return invalid("no rank has the elements %d to %d", next, t.Total-1)
	}
	return nil
}
