package ddp

import (
	"context"
	"io"
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp/adapter"
)

// A lazyState is a Restorer that counts its calls.
type lazyState struct {
	tensors         []Tensor
	allocated       []string
	reads, restores int
	err             error // of Tensors
	restoreErr      error
}

func (s *lazyState) Tensors() ([]Tensor, error) {
	s.reads++
	return s.tensors, s.err
}

func (s *lazyState) Allocate(t Tensor, size int) ([]byte, error) {
	s.allocated = append(s.allocated, t.Name)
	return make([]byte, size), nil
}

func (s *lazyState) Restore(tensors []Tensor) error {
	s.restores++
	s.tensors = tensors
	return s.restoreErr
}

func someTensors() []Tensor {
	return []Tensor{
		{Name: "odd\n\xff", Type: "uint8", Shape: []int{3}, Data: []byte{1, 2, 3}, Local: true},
		NewTensor("empty", []float32{}),
		NewTensor("w", []float64{4, 5}, 1, 2),
	}
}

// Ranks 0 and 1 start. Rank 2 cannot restore the state, and rank 3 can.
func TestRestorer(t *testing.T) {
	c := newCluster(t, Config{CheckEvery: -1})
	check := func(j *Job, s *lazyState, reads, restores int) {
		assert.Equal(t, 1, adapter.Of(j).Admissions())
		assert.Equal(t, []int{reads, restores}, []int{s.reads, s.restores})
		if assert.Len(t, s.tensors, 3) {
			assert.Equal(t, someTensors()[0], s.tensors[0])
			assert.Equal(t, someTensors()[2], s.tensors[2])
		}
	}

	valid := func(ctx context.Context, j *Job) {
		s := &lazyState{}
		require.NoError(t, j.Next(ctx, s))
		check(j, s, 0, 1)
	}
	broken := func(ctx context.Context, j *Job) {
		assert.ErrorIs(t, j.Next(ctx, &lazyState{restoreErr: io.ErrShortBuffer}), io.ErrShortBuffer)
		c.start(3, 4, valid)
	}

	c.run(2, func(ctx context.Context, j *Job) {
		s := &lazyState{}
		if j.Rank() == 0 {
			s.tensors = someTensors()
			c.start(2, 3, broken)
		}
		for adapter.Of(j).Admissions() == 0 {
			require.NoError(t, j.Next(ctx, s))
		}

		if j.Rank() == 0 {
			check(j, s, 3, 0)
		} else {
			check(j, s, 1, 1)
		}
	})
}

func TestRestorerMismatchFailsEqualRanks(t *testing.T) {
	for want, other := range map[string]State{
		"rank 1 cannot restore the state of rank 0: short buffer":          &lazyState{restoreErr: io.ErrShortBuffer},
		"no more tensors, but rank 0 has a state that implements Restorer": Tensors{},
	} {
		newCluster(t, Config{}).run(2, func(ctx context.Context, j *Job) {
			err := j.Next(ctx, []State{&lazyState{}, other}[j.Rank()])
			assert.ErrorIs(t, err, allreduce.ErrMismatch)
			assert.ErrorContains(t, err, want)
		})
	}
}

func TestInvalidManifests(t *testing.T) {
	for _, info := range []tensorInfo{{Bytes: -1}, {Bytes: math.MaxInt}, {Bytes: 16, Shape: []int{-1}}} {
		assert.Error(t, manifest{Tensors: []tensorInfo{info}}.validate(), "%v", info)
	}
}

// The source fails after all ranks have its state, but before any has committed.
func TestSyncSurvivesItsSource(t *testing.T) {
	newCluster(t, Config{}).run(3, func(ctx context.Context, j *Job) {
		require.NoError(t, newModel(t, j).train(ctx, 2))
		rank := j.Rank()
		j.barrier = func(g *allreduce.Group, ctx context.Context) error {
			j.barrier = (*allreduce.Group).Barrier
			_ = g.Barrier(ctx)
			if rank == 0 {
				return crash(j)
			}
			return &allreduce.RankError{Rank: 0, Err: allreduce.ErrPeerLost}
		}

		x := []int{10 + rank}
		err := j.Sync(ctx, Tensors{NewTensor("x", x)})
		if rank > 0 {
			require.NoError(t, err)
			assert.Equal(t, []int{10}, x)
			assert.Equal(t, 2, j.Step())
		}
	})
}
