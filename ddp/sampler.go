package ddp

import "math/bits"

// A Sampler selects the samples of each step. The selection depends only on the seed and the step, so
// it needs no checkpoint and is the same for any number of ranks. Each epoch visits every sample once,
// in a new pseudorandom order, and its last batch may be short. Memory use does not depend on the size
// of the dataset.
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

// StepsPerEpoch returns the number of batches that cover the dataset.
func (s *Sampler) StepsPerEpoch() int { return (s.samples-1)/s.batchSize + 1 }

// Batch returns the samples of all ranks in the given step, counting from 0.
func (s *Sampler) Batch(step int) []int { return s.part(step, 0, 1) }

// Shard returns this rank's part of the batch of the job's current step. It may be empty.
func (s *Sampler) Shard(job *Job) []int { return s.part(job.step, job.shard, job.shards) }

// part returns part index of the given number of parts of a step's batch.
func (s *Sampler) part(step, index, parts int) []int {
	steps := uint64(s.StepsPerEpoch())
	epoch := uint64(step) / steps
	key := mix(mix(s.seed) + epoch)

	// The batch is a run of positions in the epoch's permutation.
	offset := int(uint64(step)%steps) * s.batchSize
	batchSize := min(s.batchSize, s.samples-offset)
	first, end := partition(batchSize, index, parts)

	s.indices = s.indices[:0]
	for i := first; i < end; i++ {
		sample := permute(uint64(offset+i), uint64(s.samples), key)
		s.indices = append(s.indices, int(sample))
	}
	return s.indices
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
			noise := mix(key+round<<32+right) & mask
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
