package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// twoColumns is a mesh for any even number of ranks.
var twoColumns = []allreduce.Dimension{{Name: "data"}, {Name: "tensor", Size: 2}}

func TestMesh(t *testing.T) {
	leak.Check(t)
	allreducetest.Run(t, 6, func(ctx context.Context, g *allreduce.Group) error {
		mesh, err := allreduce.NewMesh(ctx, g, twoColumns...)
		if err != nil {
			return err
		}

		// All ranks are on one host, so they stay in rank order.
		assert.Equal(t, []int{0, 1, 2, 3, 4, 5}, mesh.Ranks())
		assert.Equal(t, 3, mesh.Dimensions()[0].Size)
		row := int64(g.Rank() / 2)
		column := int64(g.Rank() % 2)
		data, dataErr := mesh.Group("data")
		tensor, tensorErr := mesh.Group("tensor")
		if err := errors.Join(dataErr, tensorErr); err != nil {
			return err
		}
		assertMembers(ctx, t, g, data, []int64{column, column + 2, column + 4})
		assertMembers(ctx, t, g, tensor, []int64{2 * row, 2*row + 1})

		assert.Equal(t, "tensor", tensor.Name())
		_, err = mesh.Group("model")
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		assert.ErrorContains(t, err, `mesh data=3 × tensor=2 has no dimension "model"`)

		assert.NoError(t, mesh.Close())
		assert.ErrorIs(t, data.Barrier(ctx), allreduce.ErrClosed)
		return g.Barrier(ctx)
	})
}

func TestMeshInvalidDimensions(t *testing.T) {
	allreducetest.Run(t, 3, func(ctx context.Context, g *allreduce.Group) error {
		_, err := allreduce.NewMesh(ctx, g, twoColumns...)
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		assert.ErrorContains(t, err, "does not fit 3 ranks")
		return g.Barrier(ctx)
	})
}

// TestMeshMismatch checks that all ranks fail if one passes other dimensions, even if those have the same shape.
func TestMeshMismatch(t *testing.T) {
	for different := range 2 {
		requireNoErrors(t, runGroup(t, 4, using(tcpDriver()), func(ctx context.Context, g *allreduce.Group) error {
			dimensions := []allreduce.Dimension{{Name: "data", Size: 2, Bytes: 1}, {Name: "tensor", Size: 2, Bytes: 2}}
			if g.Rank() == different {
				dimensions[0].Bytes = 3
			}

			_, err := allreduce.NewMesh(ctx, g, dimensions...)
			assert.ErrorIs(t, err, allreduce.ErrMismatch)
			assert.ErrorContains(t, err, "pass the same dimensions on all ranks")
			return nil
		}))
	}
}

// TestMeshRecovery crashes a rank at each step of NewMesh and of the collectives after it. Some survivors share
// no group of the mesh with it, and learn of the failure only because their peers close the mesh.
func TestMeshRecovery(t *testing.T) {
	testenv.Long(t)
	const operations = 1 + 2*2 + 2 // the broadcast, two splits, and a sum in each dimension
	for operation := 1; operation <= operations; operation++ {
		t.Run(fmt.Sprint(operation), func(t *testing.T) {
			allreducetest.Run(t, 4, func(ctx context.Context, g *allreduce.Group) error {
				if err := sumInMesh(ctx, g, twoColumns, 2); err == nil {
					return errors.New("the crash has gone unnoticed")
				}

				survivors, err := g.Shrink(ctx)
				if err != nil {
					return err
				}
				return sumInMesh(ctx, survivors, []allreduce.Dimension{{Name: "data"}, {Name: "tensor", Size: 1}}, 1)
			}, allreducetest.FailRank(3, operation))
		})
	}
}

// sumInMesh counts the ranks of g the given number of times, with one sum in each dimension of a new mesh.
func sumInMesh(ctx context.Context, g *allreduce.Group, dimensions []allreduce.Dimension, times int) error {
	mesh, err := allreduce.NewMesh(ctx, g, dimensions...)
	if err != nil {
		return err
	}
	defer mesh.Close()

	for range times {
		count := []int{1}
		for _, d := range dimensions {
			group, err := mesh.Group(d.Name)
			if err != nil {
				return err
			}
			if err := allreduce.AllReduce(ctx, group, count, reduce.Sum); err != nil {
				return err
			}
		}
		if count[0] != g.Size() {
			return fmt.Errorf("counted %d ranks, want %d", count[0], g.Size())
		}
	}
	return nil
}
