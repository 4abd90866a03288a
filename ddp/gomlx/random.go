package gomlx

import (
	"cmp"
	"hash/fnv"
	"slices"

	"github.com/gomlx/compute/dtypes"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/record"
)

// findRandomStates returns the parameters that hold the state of a random number generator, of which a store
// has one for each algorithm. Their order is the same on all ranks.
func (s *step) findRandomStates() (list []*record.Value) {
	for _, v := range s.Graph().Parameters {
		if record.IsRandomState(v.Name) {
			list = append(list, v)
		}
	}

	slices.SortFunc(list, func(x, y *record.Value) int { return cmp.Compare(x.Name, y.Name) })
	return list
}

// readInput returns a slice with a copy of the input for a parameter of e.step.
func (e *execution) readInput(v *record.Value) (flat any, err error) {
	flat = dtypes.MakeAnySlice(v.Shape.DType, v.Shape.Size())
	return flat, e.inputs[v.Index].ToFlatData(flat)
}

// randomChecksum returns a hash of the states of this rank's random number generators. The ranks exchange this
// hash, because the states themselves may not fit in a note.
func (e *execution) randomChecksum() (uint64, error) {
	h := fnv.New64a()
	for _, v := range e.step.randomStates {
		flat, err := e.readInput(v)
		if err != nil {
			return 0, err
		}
		h.Write(dtypes.UnsafeByteSliceFromAny(flat))
	}
	return h.Sum64(), nil
}

// shareRandomStates makes the attempt, which runs s, use the states of the senior rank's random number
// generators on all ranks. The states can differ if one rank has run an evaluation by itself.
func (e *execution) shareRandomStates(r round[stepNote], s *step) error {
	if !r.anyNote(func(n stepNote) bool { return n.random != r.own().random }) {
		return nil
	}

	// Iterate over the generators of e.step, which is the same on all ranks. With KeepLocal, s may differ between
	// the ranks, which could then make different numbers of broadcasts.
	for _, v := range e.step.randomStates {
		flat, err := e.readInput(v)
		if err != nil {
			return err
		}
		data := dtypes.UnsafeByteSliceFromAny(flat)
		senior, err := r.broadcast(data, r.Senior())
		if err != nil {
			return err
		}
		copy(data, senior)

		i := s.parameter(v.Name)
		if i < 0 {
			continue
		}
		buffer, err := e.Backend.Backend.BufferFromFlatData(e.own.swap(e.device), flat, v.Shape)
		if err != nil {
			return err
		}

		a := &e.attempt
		a.parameters[i] = buffer
		a.donate[i] = false
		a.temporary = append(a.temporary, buffer)
	}
	return nil
}
