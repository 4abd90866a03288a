package allreduce_test

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	launchenv "github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// joinWithEmbeddedStore returns the groups of a job whose store, at RINGO_STORE, runs in rank 0.
func joinWithEmbeddedStore(t *testing.T, size int) []*allreduce.Group {
	groups := make([]*allreduce.Group, size)
	errs := concurrently(size, func(rank int) (err error) {
		groups[rank], err = allreduce.Join(t.Context(), allreduce.Config{Rank: rank, WorldSize: size, Logger: discard})
		return err
	})
	require.NoError(t, errors.Join(errs...))
	return groups
}

// The Close of the rank with the embedded store neither waits for the others nor restricts them.
func TestGroupsOutliveRankWithStore(t *testing.T) {
	leak.Check(t)
	testenv.SetHome(t)
	t.Setenv("RINGO_STORE", "file://"+t.TempDir())
	ctx := t.Context()
	const size = 3

	world := joinWithEmbeddedStore(t, size)
	require.NoError(t, world[0].Close())
	second := joinWithEmbeddedStore(t, size) // meets in a new store, while the first is still in use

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

// After a rank has crashed, its lease remains for the peer timeout. Close must not wait that long for its answer
// to the handover, even if only a subgroup has noticed the failure and the world is the last group to close.
func TestCloseAfterFailureOfSubgroupDoesNotWaitForLease(t *testing.T) {
	testenv.Long(t)
	testenv.SetHome(t)
	t.Setenv("RINGO_STORE", "file://"+t.TempDir())
	t.Setenv("RINGO_PEER_TIMEOUT", "1h")
	const size = 2

	world := joinWithEmbeddedStore(t, size)
	subgroups := make([]*allreduce.Group, size)
	errs := concurrently(size, func(rank int) (err error) {
		subgroups[rank], err = world[rank].Split(t.Context(), 0, 0)
		return err
	})
	require.NoError(t, errors.Join(errs...))
	holdLeaseSilently(t, size)

	subgroups[0].Abort(errors.New("a rank has crashed"))
	require.Error(t, subgroups[1].Barrier(t.Context()))

	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	defer cancel()
	for _, rank := range []int{1, 0} {
		assert.ErrorIs(t, subgroups[rank].CloseContext(ctx), allreduce.ErrAborted)
		assert.NoError(t, world[rank].CloseContext(ctx))
	}
	assert.NoError(t, ctx.Err(), "Close has waited for the lease")
}

// holdLeaseSilently adds a client to the store at RINGO_STORE that, like a crashed rank, holds a lease and never
// answers the offer of a handover.
func holdLeaseSilently(t *testing.T, size int) {
	launch, err := launchenv.StoreFromEnv(os.Getenv, size-1, size)
	require.NoError(t, err)
	store, err := rdzv.Open(t.Context(), launch, discard)
	require.NoError(t, err)
	t.Cleanup(func() { _ = store.Close() }) // the server has closed by then

	client := store.Store.(interface{ Volunteer(willing func() bool) })
	client.Volunteer(func() bool {
		<-t.Context().Done()
		return false
	})
	_, err = store.Grant(t.Context(), time.Hour)
	require.NoError(t, err)
}
