package ddp

// These functions fit a checkpoint to the whole state of a job.

import (
	"fmt"
	"slices"
)

// load reads the checkpoint into state. It reads directly into the tensors, so they may hold anything after an error. It
// leaves the parts of sharded tensors to Job.loadParts.
func (r *CheckpointReader) load(state State) (err error) {
	restorer, isRestorer := state.(Restorer)
	var tensors []Tensor
	if isRestorer {
		tensors, err = r.allocateAll(restorer)
	} else {
		tensors, err = matchingTensors(state, r.archive.Tensors)
	}
	if err != nil {
		return err
	}

	var copier copier
	defer copier.close()
	for i, t := range tensors {
		if t.isPart() {
			continue
		}
		if err := r.readVerified(&copier, i, t, 0); err != nil {
			return err
		}
	}

	if isRestorer {
		if err := restorer.Restore(tensors); err != nil {
			return incompatible(err)
		}
	}
	return nil
}

// allocateAll returns new memory for all tensors of the checkpoint.
func (r *CheckpointReader) allocateAll(restorer Restorer) (tensors []Tensor, err error) {
	if err := r.openAllParts(); err != nil { // this verifies the sizes
		return nil, err
	}

	tensors = make([]Tensor, len(r.archive.Tensors))
	for i, info := range r.archive.Tensors {
		if tensors[i], err = allocateTensor(restorer, info); err != nil {
			return nil, incompatible(err)
		}
	}
	return tensors, nil
}

// matchingTensors returns the tensors of state, if they are the described ones.
func matchingTensors(state State, infos []tensorInfo) ([]Tensor, error) {
	tensors, err := state.Tensors()
	if err != nil {
		return nil, err
	}

	saved := manifest{Tensors: slices.Clone(infos)}
	var own manifest
	for i, t := range tensors {
		own.Tensors = append(own.Tensors, infoOf(t))
		if i < len(infos) {
			saved.Tensors[i] = infos[i].seenAs(t)
		}
	}
	if got, want, differ := firstDifference(saved, own); differ {
		if totalsDiffer(saved, own) {
			return nil, fmt.Errorf("the file does not fit the program: it has %s, but the state has %s; %s; "+
				"for another model, use another directory", got, want, totalAdvice)
		}
		return nil, incompatible(fmt.Errorf("it has %s, but the state has %s", got, want))
	}
	return tensors, nil
}

// seenAs returns the description of a stored tensor in the form in which it must equal that of t, if it is to be
// read into t.
func (info tensorInfo) seenAs(t Tensor) tensorInfo {
	elements := countElements(info.Shape)
	switch {
	// Parts can come from a whole tensor, so a program can shard a tensor that it used to replicate. The shapes are
	// compared elsewhere, because this rank's part may be empty.
	case t.isPart():
		info.IsPart = true
		info.Total = elements
	case info.FromRows && len(t.Shape) == 1:
		info.Shape = []int{elements}
	}
	return info
}

// checkLayout returns an error unless the parts of all ranks add up to the tensors of the checkpoint. The checkpoint must
// have passed load on some rank.
func (r *CheckpointReader) checkLayout(l *layout) error {
	for i, info := range r.archive.Tensors {
		if !l.tensors[i].isPart() {
			continue
		}
		if info.Bytes != l.sizes[i] {
			return incompatible(fmt.Errorf("it has tensor %v, but the parts have %d bytes", info, l.sizes[i]))
		}
		if shape := l.shapes[i]; len(shape) > 1 && len(info.Shape) > 1 && !slices.Equal(shape, info.Shape) {
			return incompatible(fmt.Errorf("it has tensor %v, but the parts add up to the shape %v", info, shape))
		}
	}
	return nil
}
