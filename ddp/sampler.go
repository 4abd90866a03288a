package ddp

import (
	"fmt"
	"math/bits"
	"slices"
)

// A Sampler selects the samples of each step. The selection depends only on the seed and the step, so
// it is the same for any number of ranks. Each epoch visits every sample once, in a new pseudorandom
// order, and its last batch may be short. Memory use does not depend on the size of the dataset.
// A program that resumes should put [Sampler.Tensor] into its state.
//
// The slices that a Sampler returns are valid until its next call. It is not safe for concurrent use.
type Sampler struct {
	samples, batchSize int
	seed               uint64
	indices            []int
}

// NewSampler returns a sampler of the indices 0 to samples-1. batchSize counts the samples of all ranks.
func NewSampler(samples, batchSize int, seed uint64) (*Sampler, error) {
	if samples < 1 || batchSize < 1 {
		return nil, invalidf("NewSampler: %d samples in batches of %d, want at least 1 for both", samples, batchSize)
	}
	return &Sampler{samples: samples, batchSize: batchSize, seed: seed}, nil
}

// String describes all that determines the sampler's batches.
func (s *Sampler) String() string { return s.key().String() }

// Tensor returns an empty tensor whose name describes the sampler. Add it to the [State], so that checkpoints
// record the sampler. [Job.Resume] then fails if a later launch has another number of samples, batch size or
// seed. Without the tensor, that launch would continue at the saved step, but the step would select other
// samples, so some would be skipped or repeated.
//
// Resume does not compare the tensors of a [Restorer] with those of the checkpoint, so a Restorer must check
// this tensor's name itself, in Restore.
//
// [Sampler.Shard] could not make this check in place of Resume. With a larger batch, an epoch has fewer
// steps, so the program may consider its training complete and never call Shard.
func (s *Sampler) Tensor() Tensor { return NewTensor("sampler of "+s.String(), []uint8{}) }

func (s *Sampler) key() samplerKey {
	return samplerKey{samples: int64(s.samples), batchSize: int64(s.batchSize), seed: s.seed}
}

// StepsPerEpoch returns the number of batches that cover the dataset.
func (s *Sampler) StepsPerEpoch() int { return (s.samples-1)/s.batchSize + 1 }

// Batch returns the samples of all ranks in the given step, counting from 0.
func (s *Sampler) Batch(step int) []int { return s.part(step, 0, s.sizeOf(step)) }

// Shard returns this rank's part of the batch of the job's current step; see [Job.Shard]. It may be
// empty. The job's next collective call, normally the reducer's step, compares the samplers of the
// ranks that have called Shard. If their sizes or seeds differ, it returns allreduce.ErrMismatch.
func (s *Sampler) Shard(job *Job) []int {
	if key := s.key(); !slices.Contains(job.samplers, key) {
		job.samplers = append(job.samplers, key)
	}

	first, end := job.Shard(s.sizeOf(job.step))
	return s.part(job.step, first, end)
}

// offsetOf returns where a step's batch begins in the permutation of its epoch.
func (s *Sampler) offsetOf(step int) int {
	return int(uint64(step)%uint64(s.StepsPerEpoch())) * s.batchSize
}

// sizeOf returns the number of samples in a step's batch.
func (s *Sampler) sizeOf(step int) int { return min(s.batchSize, s.samples-s.offsetOf(step)) }

// part returns the elements [first, end) of a step's batch.
func (s *Sampler) part(step, first, end int) []int {
	epoch := uint64(step) / uint64(s.StepsPerEpoch())
	key := mix(mix(s.seed) + epoch)
	offset := s.offsetOf(step)

	s.indices = s.indices[:0]
	for i := first; i < end; i++ {
		sample := permute(uint64(offset+i), uint64(s.samples), key)
		s.indices = append(s.indices, int(sample))
	}
	return s.indices
}

// A samplerKey holds all that determines a sampler's batches.
type samplerKey struct {
	samples, batchSize int64
	seed               uint64
}

func (k samplerKey) String() string {
	return fmt.Sprintf("%d samples in batches of %d with seed %d", k.samples, k.batchSize, k.seed)
}

// A samplerSummary describes, in a fixed size, the samplers that a rank has used.
type samplerSummary struct {
	count int64
	last  samplerKey
	hash  uint64 // of all keys, in any order
}

// takeSamplers summarizes the samplers that were used since its previous call. A transaction calls it once,
// before its callback, and not in each attempt. A failure may interrupt the callback at a different point on
// each rank, so the samplers that the callback has used could differ although the program is correct.
func (j *Job) takeSamplers() (s samplerSummary) {
	for _, key := range j.samplers {
		s.count++
		s.last = key
		s.hash += mix(mix(mix(key.seed)+uint64(key.samples)) + uint64(key.batchSize))
	}
	j.samplers = j.samplers[:0]
	return s
}

// matches reports whether the samplers are equal. A rank without any, such as a joining one, matches all.
func (s samplerSummary) matches(other samplerSummary) bool {
	return s.count == 0 || other.count == 0 || s.hash == other.hash
}

func (s samplerSummary) String() string {
	last := "a sampler of " + s.last.String()
	if s.count > 1 {
		return fmt.Sprintf("%s and %d more", last, s.count-1)
	}
	return last
}

// permute returns element i of the permutation of [0, n) that key selects. It applies a Feistel network
// until the value is in range (Black and Rogaway, "Ciphers with Arbitrary Finite Domains", 2002).
func permute(i, n, key uint64) uint64 {
	const rounds = 8
	halfBits := max(bits.Len64(n)/2+1, 4) // narrower networks are measurably biased
	mask := uint64(1)<<halfBits - 1

	for {
		left, right := i>>halfBits, i&mask
		for round := range uint64(rounds) {
			roundKey := key + (round << 32) // right has at most 32 bits, so the rounds have distinct inputs
			noise := mix(roundKey+right) & mask
			left, right = right, left^noise
		}

		i = left<<halfBits | right
		if i < n {
			return i
		}
	}
}

// mix is the output function of SplitMix64.
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
