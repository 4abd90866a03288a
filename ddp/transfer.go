package ddp

// The state travels in four phases. All ranks take part in the collectives, which are small.
//
//  1. The source broadcasts its manifest.
//  2. Each rank finds the tensors that it needs and memory for them, and tells the others.
//  3. Each tensor passes in pieces along a chain, from the source through the ranks that need it.
//  4. A rank that has received all of its tensors adopts them.
//
// If the source fails, the ranks start over with another source. A rank that could become that source must
// never hold a mixture of two states, so it receives into separate memory, and overwrites its state only in
// phase 4. A joining rank never becomes the source, and receives directly into its tensors. The tensors
// travel in pieces, so that the transfer does not raise the job's peak memory.

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/mem"
)

// A transfer is one attempt to copy the state.
type transfer struct {
	job      *Job
	root     int
	restorer Restorer // the state, if it is one
	own      []Tensor // of the state, where the transfer needs them
	copier   copier

	// These have one element for each tensor of the source.
	tensors []Tensor // the memory that this rank sends from or receives into
	needed  []bool   // by this rank

	// staging holds the needed tensors until they may overwrite own. It is outside the Go heap, so that
	// it does not stay resident until a garbage collection.
	staging *mem.Block
}

// transfer copies state from the most senior rank to the ranks that set wanted. All ranks must call it.
// It reports whether this rank now has the source's state, which it may have despite an error.
func (j *Job) transfer(ctx context.Context, state State, wanted bool) (copied bool, err error) {
	if j.size == 1 {
		return true, nil
	}

	t := &transfer{job: j, root: j.senior()}
	t.restorer, _ = state.(Restorer)
	defer t.close()

	isSource := j.rank == t.root
	receives := wanted && !isSource
	startsEmpty := t.restorer != nil && j.Joining()
	if isSource || (receives && !startsEmpty) {
		if t.own, err = j.tensorsOf(state); err != nil {
			return false, err
		}
	}

	own, err := t.describe()
	if err != nil {
		return false, err
	}
	source, err := j.broadcastManifest(ctx, own, t.root)
	if err != nil {
		return false, err
	}

	t.needed = make([]bool, len(source.Tensors))
	t.tensors = t.own
	var difference error
	if receives {
		difference = t.prepare(own, source)
	}
	if err := j.shareDifferences(ctx, difference); err != nil {
		return false, err
	}

	if err := t.relayAll(ctx); err != nil {
		return false, j.markAdmission(err)
	}
	if receives {
		difference = t.adopt()
	}

	// The ranks that receive nothing wait here for the chains. If this wait times out, the error may blame a rank
	// that is merely sending to a stuck joining rank. Marking the error keeps that sender from being evicted; see
	// Job.causeForGroup.
	err = j.shareDifferences(ctx, difference)
	if errors.Is(err, allreduce.ErrTimeout) {
		err = j.markAdmission(err)
	}
	return difference == nil, err
}

func (t *transfer) close() {
	t.copier.close()
	if t.staging != nil {
		_ = t.staging.Close() // it fails only if called twice
	}
}

// describe returns the manifest of t.own.
func (t *transfer) describe() (manifest, error) {
	j := t.job
	m := j.newManifest(t.own)
	m.Restorer = t.restorer != nil
	if j.Joining() { // it needs all tensors, whatever their contents
		return m, nil
	}

	sums, err := t.copier.checksums(t.own)
	if err != nil {
		return m, err
	}
	for i, sum := range sums {
		m.Tensors[i].Checksum = sum
	}

	someJoin := j.anyRank(func(s status) bool { return s.origin == late })
	if j.rank == t.root && someJoin {
		m.Stale = j.views.findStale(t.own, sums)
	}
	return m, nil
}

// prepare sets t.needed and t.tensors on a receiving rank. Its error is a difference from the source.
func (t *transfer) prepare(own, source manifest) error {
	j := t.job
	if err := j.compareManifests(own, source, t.root); err != nil {
		return err
	}
	if source.Stale != "" {
		return t.cannotRestore(fmt.Errorf("tensor %s %s", source.Stale, staleAdvice))
	}
	if t.restorer != nil {
		return t.cannotRestore(t.allocate(own, source))
	}

	for i, info := range source.Tensors {
		differs := j.Joining() || info.Checksum != own.Tensors[i].Checksum
		t.needed[i] = differs && !t.own[i].isPart()
	}
	if j.Joining() {
		return nil
	}
	return t.cannotRestore(t.stage(source))
}

// allocate asks the Restorer for the memory of the tensors that it lacks.
func (t *transfer) allocate(own, source manifest) (err error) {
	key := func(info tensorInfo) string { return fmt.Sprint(info, info.Checksum) }
	existing := map[string]Tensor{}
	for i, info := range own.Tensors {
		existing[key(info)] = t.own[i]
	}

	t.tensors = make([]Tensor, len(source.Tensors))
	for i, info := range source.Tensors {
		if equal, found := existing[key(info)]; found {
			t.tensors[i] = equal
			continue
		}

		t.needed[i] = true
		if t.tensors[i], err = allocateTensor(t.restorer, info); err != nil {
			return err
		}
	}
	return nil
}

// allocateTensor returns the tensor that info describes, with memory from r.
func allocateTensor(r Restorer, info tensorInfo) (Tensor, error) {
	tensor := info.view()
	data, err := r.Allocate(tensor, info.Bytes)
	if err != nil {
		return Tensor{}, err
	}
	if len(data) != info.Bytes {
		return Tensor{}, fmt.Errorf("got %d bytes from Allocate for tensor %v", len(data), info)
	}

	tensor.Data = data
	return tensor, nil
}

// stage places the needed tensors in t.staging.
func (t *transfer) stage(source manifest) (err error) {
	size := 0
	for i, info := range source.Tensors {
		if t.needed[i] {
			size += info.Bytes
		}
	}
	if size == 0 {
		return nil
	}
	if t.staging, err = mem.Alloc(size); err != nil {
		return err
	}

	t.tensors = slices.Clone(t.own)
	free := t.staging.Memory().Bytes()
	for i, info := range source.Tensors {
		if t.needed[i] {
			t.tensors[i] = info.view()
			t.tensors[i].Data = free[:info.Bytes]
			free = free[info.Bytes:]
		}
	}
	return nil
}

// noRank is the neighbor at either end of a chain.
const noRank = -1

// relayAll passes each tensor along a chain, from the source through the ranks that need it. For example, if
// rank 2 of five is the source and ranks 0 and 3 need a tensor, its chain is 2, 3, 0. All chains follow the
// order of the ranks from the source on, and all ranks take the tensors in the same order, so no two ranks can
// wait for each other.
func (t *transfer) relayAll(ctx context.Context) error {
	j, n := t.job, len(t.needed)
	needs := make([]bool, j.size*n)
	if err := allreduce.AllGather(ctx, j.group, needs, t.needed); err != nil {
		return err
	}

	var chain []int
	for i := range n {
		chain = append(chain[:0], noRank, t.root)
		for distance := 1; distance < j.size; distance++ {
			if rank := (t.root + distance) % j.size; needs[rank*n+i] {
				chain = append(chain, rank)
			}
		}
		chain = append(chain, noRank)

		if at := slices.Index(chain, j.rank); at >= 0 {
			if err := t.relay(ctx, t.tensors[i], chain[at-1], chain[at+1]); err != nil {
				return err
			}
		}
	}
	return nil
}

// relay receives a tensor from one neighbor and sends it to the other, one piece at a time.
func (t *transfer) relay(ctx context.Context, tensor Tensor, from, to int) error {
	if from == noRank && to == noRank {
		return nil
	}

	size := tensor.memory().Len()
	for off := 0; off < size; off += pieceBytes {
		piece, err := t.obtain(ctx, tensor, off, min(size-off, pieceBytes), from)
		if err == nil && to != noRank {
			err = allreduce.Send(ctx, t.job.group, piece, to)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// obtain returns n bytes of a tensor in host memory. Except on the source, it first receives them.
func (t *transfer) obtain(ctx context.Context, tensor Tensor, off, n, from int) ([]byte, error) {
	if from == noRank {
		return t.copier.view(tensor, off, n)
	}
	return t.copier.fill(tensor, off, n, func(piece []byte) error { return allreduce.Recv(ctx, t.job.group, piece, from) })
}

// adopt makes the received tensors the state. If that fails midway, this rank has a partial state, which it
// must not pass on. The error therefore counts as a difference from the source, which makes this rank fail.
func (t *transfer) adopt() error {
	if t.restorer != nil {
		return t.cannotRestore(t.restorer.Restore(t.tensors))
	}
	if t.staging == nil {
		return nil
	}

	for i, staged := range t.tensors {
		if !t.needed[i] {
			continue
		}
		if err := t.copier.write(t.own[i], 0, staged.Data); err != nil {
			return t.cannotRestore(err)
		}
	}
	return nil
}

// cannotRestore turns a local error into a difference between the ranks. It returns nil if cause is nil.
func (t *transfer) cannotRestore(cause error) error {
	if cause == nil {
		return nil
	}
	return fmt.Errorf("%w: rank %d cannot restore the state of rank %d: %w",
		allreduce.ErrMismatch, t.job.launchRank, t.job.launchRankOf(t.root), cause)
}
