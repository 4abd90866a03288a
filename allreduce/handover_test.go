package allreduce_test

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// The Close of the rank with the embedded store neither waits for the others nor restricts them.
func TestGroupsOutliveRankWithStore(t *testing.T) {
	leak.Check(t)
	testenv.SetHome(t)
	t.Setenv("RINGO_STORE", "file://"+t.TempDir())
	ctx := t.Context()
	const size = 3
	join := func() []*allreduce.Group {
		groups := make([]*allreduce.Group, size)
		errs := concurrently(size, func(rank int) (err error) {
			groups[rank], err = allreduce.Join(ctx, allreduce.Config{Rank: rank, WorldSize: size, Logger: discard})
			return err
		})
		require.NoError(t, errors.Join(errs...))
		return groups
	}

	world := join()
	require.NoError(t, world[0].Close())
	second := join() // meets in a new store, while the first is still in use

	errs := concurrently(size-1, func(i int) error {
		shrunk, err := world[1+i].Shrink(ctx)
		if err != nil {
			return err
		}
		flags, agreeErr := shrunk.Agree(ctx, 3<<i)
		assert.EqualValues(t, 2, flags)
		sub, err := shrunk.Split(ctx, 0, 0)
		if err != nil {
			return err
		}
		return errors.Join(agreeErr, sub.Barrier(ctx), sub.Close(), shrunk.Close(), world[1+i].Close())
	})
	assert.NoError(t, errors.Join(errs...))
	for _, g := range second {
		assert.NoError(t, g.Close())
	}
}
