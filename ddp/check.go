package ddp

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/mem"
)

// divergenceAdvice ends the errors that wrap ErrDiverged.
const divergenceAdvice = "look for an update that depends on local data, random numbers or the CPU model; " + partAdvice

const partAdvice = "if each rank holds its own part of a larger tensor, declare that with Tensor.Part"

// Check compares checksums of state now, whatever Config.CheckEvery is, and returns [ErrDiverged] with
// the rank and the tensor if they differ. All ranks must call it.
func (j *Job) Check(ctx context.Context, state State) error {
	if state == nil {
		return invalidf("Check: state is nil")
	}
	checksum := func() (stateChecksum, error) { return j.checksum(state) }
	return j.doChecked(ctx, callCheck, checksum, func(*allreduce.Group) error { return nil })
}

// doChecked runs f as a transaction that first compares the ranks' results of checksum, if they are valid.
func (j *Job) doChecked(ctx context.Context, c call, checksum func() (stateChecksum, error), f func(*allreduce.Group) error) error {
	if err := j.usable(); err != nil {
		return err
	}

	sums, err := checksum()
	if err != nil {
		return j.fail(err)
	}

	own := status{call: c, checked: sums.valid, checksum: sums.total}
	return j.do(ctx, own, func(g *allreduce.Group) error {
		if err := j.compareStates(ctx, sums.tensors); err != nil {
			return err
		}
		return f(g)
	})
}

// A stateChecksum is the result of Job.checksum.
type stateChecksum struct {
	valid   bool
	total   uint32
	tensors []Tensor
}

// checksum stores a checksum of each tensor in j.checksums and returns one of them all. The result is
// not valid if there is nothing to compare: no state, or no other rank.
func (j *Job) checksum(state State) (stateChecksum, error) {
	if state == nil || j.size == 1 {
		return stateChecksum{}, nil
	}

	tensors, err := j.tensorsOf(state)
	if err != nil {
		return stateChecksum{}, err
	}

	var copier copier
	defer copier.close()

	sums := make([]uint32, len(tensors))
	for i, t := range tensors {
		if !t.isReplicated() {
			continue
		}
		if sums[i], err = copier.checksum(t); err != nil {
			return stateChecksum{}, err
		}
	}
	return j.combineChecksums(tensors, sums), nil
}

// combineChecksums is checksum for tensors whose checksums are known. It uses only those of the replicated tensors.
func (j *Job) combineChecksums(tensors []Tensor, sums []uint32) stateChecksum {
	j.checksums = j.checksums[:0]
	for i, t := range tensors {
		if t.isReplicated() {
			j.checksums = append(j.checksums, sums[i])
		}
	}

	// Combine the checksums with a different CRC polynomial than the one that has produced them. With the same
	// one, equal changes in two tensors could cancel out.
	total := crc32.Checksum(mem.Of(j.checksums).Bytes(), crc32.MakeTable(crc32.Castagnoli))
	return stateChecksum{valid: true, total: total, tensors: tensors}
}

// compareStates compares the checksums of the latest exchange, if all ranks that have the state have sent one.
// tensors are those of this rank's checksum.
func (j *Job) compareStates(ctx context.Context, tensors []Tensor) error {
	reference := j.statuses[j.senior()]
	allChecked := reference.checked && j.allRanks(func(s status) bool { return s.checked || s.origin == late })
	if allChecked && j.anyRank(func(s status) bool { return s.checked && s.checksum != reference.checksum }) {
		return j.describeDivergence(ctx, tensors)
	}
	return nil
}

// describeDivergence returns an error that names a rank and a tensor that differ from the most common
// state. All ranks must call it. Joining ranks have no state, and only receive the error.
func (j *Job) describeDivergence(ctx context.Context, tensors []Tensor) error {
	votes := map[uint32]int{}
	voters := 0
	for _, s := range j.statuses {
		if s.checked {
			votes[s.checksum]++
			voters++
		}
	}

	// The most senior rank wins a tie.
	reference := j.senior()
	for rank, s := range j.statuses {
		if s.checked && votes[s.checksum] > votes[j.statuses[reference].checksum] {
			reference = rank
		}
	}
	sharing := votes[j.statuses[reference].checksum]

	compared := slices.DeleteFunc(slices.Clone(tensors), func(t Tensor) bool { return !t.isReplicated() })
	own := j.newManifest(compared)
	for i := range own.Tensors {
		own.Tensors[i].Checksum = j.checksums[i]
	}
	common, err := j.broadcastManifest(ctx, own, reference)
	if err != nil {
		return err
	}

	if j.Joining() {
		return j.shareDifferences(ctx, nil)
	}

	// Without a difference in the manifests, both have the same number of tensors.
	difference := j.compareManifests(own, common, reference)
	for i := 0; difference == nil && i < len(own.Tensors); i++ {
		if t := own.Tensors[i]; t.Checksum != common.Tensors[i].Checksum {
			difference = fmt.Errorf("%w: tensor %q on rank %d (%s) differs from rank %d, whose state %d of %d ranks share; %s",
				ErrDiverged, t.Name, j.launchRank, j.group.Members()[j.rank].Host, j.launchRankOf(reference), sharing, voters, divergenceAdvice)
		}
	}
	return j.shareDifferences(ctx, difference)
}
