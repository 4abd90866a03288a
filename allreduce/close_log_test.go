package allreduce_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/reduce"
)

const mismatchWarning = "close has found a mismatch"

// joinLoggedPair returns the groups of two ranks, and the warnings of each.
func joinLoggedPair(t *testing.T) ([]*allreduce.Group, []*strings.Builder) {
	leak.Check(t)
	configs := sameConfigs(2, using(tcpDriver()))
	logs := []*strings.Builder{logWarnings(configs[:1]), logWarnings(configs[1:])}
	attachStore(configs)

	groups := joinGroups(t, configs)
	requireNoErrors(t, concurrently(2, func(rank int) error { return groups[rank].Barrier(t.Context()) }))
	return groups, logs
}

func TestCloseLogsMismatchThatItFinds(t *testing.T) {
	groups, logs := joinLoggedPair(t)
	for rank, g := range groups { // a root receives nothing, so both calls succeed
		require.NoError(t, allreduce.Broadcast(t.Context(), g, []int{rank}, rank))
	}

	require.NoError(t, groups[0].Close())
	require.ErrorIs(t, groups[1].Close(), allreduce.ErrMismatch)
	require.ErrorIs(t, groups[1].Close(), allreduce.ErrClosed)

	assert.Empty(t, logs[0].String())
	assert.Equal(t, 1, strings.Count(logs[1].String(), mismatchWarning), logs[1])
	assert.Contains(t, logs[1].String(), "they differ in the root")
}

func TestCloseLogsMismatchThatPeerHasFound(t *testing.T) {
	groups, logs := joinLoggedPair(t)
	require.NoError(t, allreduce.Broadcast(t.Context(), groups[0], []int32{1}, 0))
	require.ErrorIs(t, allreduce.Broadcast(t.Context(), groups[1], []float32{1}, 0), allreduce.ErrMismatch)
	<-groups[0].Done()

	for _, g := range groups {
		require.ErrorIs(t, g.Close(), allreduce.ErrMismatch)
	}
	assert.Contains(t, logs[0].String(), mismatchWarning)
	assert.NotContains(t, logs[1].String(), mismatchWarning)
}

func TestCloseLogsUnreceivedMessage(t *testing.T) {
	groups, logs := joinLoggedPair(t)
	require.NoError(t, allreduce.Send(t.Context(), groups[0], []int{1}, 1))

	errs := concurrently(2, func(rank int) error { return groups[rank].Close() })
	require.ErrorIs(t, errors.Join(errs...), allreduce.ErrMismatch)
	for rank, err := range errs {
		logged := strings.Contains(logs[rank].String(), mismatchWarning)
		assert.Equal(t, errors.Is(err, allreduce.ErrMismatch), logged, "rank %d returned %v", rank, err)
	}
}

func TestCloseDoesNotLogReturnedMismatch(t *testing.T) {
	calls := map[string]rankFunc{
		"blocking": func(ctx context.Context, g *allreduce.Group) error {
			return allreduce.AllReduce(ctx, g, make([]int, 1+g.Rank()), reduce.Sum)
		},
		"started": func(ctx context.Context, g *allreduce.Group) error {
			x := make([]int, 1+g.Rank())
			return startAndWait(ctx, g, allreduce.AllReduceRequest(x, x, reduce.Sum))
		},
		"sub": func(ctx context.Context, g *allreduce.Group) error {
			_, err := g.Sub(ctx, []int{g.Rank()})
			return err
		},
	}

	for name, call := range sorted(calls) {
		t.Run(name, func(t *testing.T) {
			groups, logs := joinLoggedPair(t)
			errs := concurrently(2, func(rank int) error { return call(t.Context(), groups[rank]) })

			for rank, g := range groups {
				require.ErrorIs(t, errs[rank], allreduce.ErrMismatch)
				require.ErrorIs(t, g.Close(), allreduce.ErrMismatch)
				assert.NotContains(t, logs[rank].String(), mismatchWarning)
			}
		})
	}
}
