package allreduce_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

func TestSubgroupNames(t *testing.T) {
	requireNoErrors(t, runGroup(t, 4, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		split := func(parent *allreduce.Group, color int, options ...allreduce.SubgroupOption) *allreduce.Group {
			sub, err := parent.Split(ctx, color, 0, options...)
			require.NoError(t, err)
			return sub
		}
		row := g.Rank() / 2

		first := split(g, 100*row)
		assert.Equal(t, fmt.Sprint("world/1.", row), first.Name())
		named := split(g, 0, allreduce.WithName("data"))
		defer named.Close()
		assert.Equal(t, "data", named.Name())
		nested := split(named, 0)
		assert.Equal(t, "data/3.0", nested.Name())
		assert.NoError(t, nested.Close())

		// A number is in use until all ranks have closed their subgroups.
		if row == 0 {
			assert.NoError(t, first.Close())
		}
		third := split(g, 0)
		assert.Equal(t, "world/3.0", third.Name())
		assert.NoError(t, third.Close())
		if row == 1 {
			assert.NoError(t, first.Close())
		}

		// A loop that replaces its subgroup alternates between two names, whatever the colors are.
		previous := split(g, 0)
		for step := range 4 {
			next := split(g, step)
			assert.Equal(t, []string{"world/3.0", "world/1.0"}[step%2], next.Name())
			assert.NoError(t, previous.Close())
			previous = next
		}
		return previous.Close()
	}))
}

func TestSubgroupNamesMustAgree(t *testing.T) {
	requireNoErrors(t, runGroup(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		name := []string{"a", "a", "b"}[g.Rank()]
		_, err := g.Sub(ctx, []int{0, 1, 2}, allreduce.WithName(name))
		assert.ErrorIs(t, err, allreduce.ErrMismatch)
		assert.ErrorContains(t, err, "WithName")
		return g.Barrier(ctx)
	}))
}

// inReversedPairs runs f in the subgroups {1, 0} and {3, 2} of four ranks, which are named "pair".
func inReversedPairs(t *testing.T, c allreduce.Config, f func(ctx context.Context, launchRank int, pair *allreduce.Group)) {
	requireNoErrors(t, runGroup(t, 4, c, func(ctx context.Context, g *allreduce.Group) error {
		pair, err := g.Split(ctx, g.Rank()/2, -g.Rank(), allreduce.WithName("pair"))
		if err != nil {
			return err
		}
		f(ctx, g.Rank(), pair)
		pair.Close()
		return nil
	}))
}

func TestMismatchInSubgroupNamesLaunchRanks(t *testing.T) {
	inReversedPairs(t, allreduce.Config{}, func(ctx context.Context, launchRank int, pair *allreduce.Group) {
		err := allreduce.AllReduce(ctx, pair, make([]float32, 1+launchRank), reduce.Sum)
		assert.ErrorContains(t, err, `group "pair": `)
		assert.ErrorContains(t, err, fmt.Sprintf("rank %d called allreduce #1 of %d float32", launchRank, 1+launchRank))
	})
}

// A root and the sender of a message are processes too.
func TestMismatchInSubgroupIdentifiesArguments(t *testing.T) {
	inReversedPairs(t, allreduce.Config{}, func(ctx context.Context, launchRank int, pair *allreduce.Group) {
		err := allreduce.Broadcast(ctx, pair, make([]float32, 1+pair.Rank()), 0)
		err = cmp.Or(err, pair.Barrier(ctx)) // the root receives nothing
		assert.Regexp(t, fmt.Sprintf(`float32 with root rank %d \(\S+, rank 0 of "pair"\)`, launchRank|1), err)
	})

	inReversedPairs(t, allreduce.Config{}, func(ctx context.Context, launchRank int, pair *allreduce.Group) {
		if pair.Rank() == 0 {
			_ = allreduce.Send(ctx, pair, make([]float32, 2), 1) // may complete before the mismatch is found
			return
		}
		err := allreduce.Recv(ctx, pair, make([]float32, 1), 0)
		assert.ErrorContains(t, err, fmt.Sprintf("of 2 float32 from rank %d;", launchRank|1))
	})
}

func TestStragglerInSubgroupIsNamedByLaunchRank(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		var logged strings.Builder
		cfg.OpTimeout = opTimeout
		cfg.Logger = slog.New(slog.NewTextHandler(&logged, nil))

		timedOut := make(chan struct{})
		inReversedPairs(t, cfg, func(ctx context.Context, launchRank int, pair *allreduce.Group) {
			if launchRank != 2 {
				<-timedOut
				return
			}
			defer close(timedOut)

			err := pair.Barrier(ctx)
			assert.Regexp(t, `^rank 3 \(.*, pid \d+, rank 0 of "pair"\): barrier #1: timed out .*not entered by rank 3`, err)
			if e, ok := errors.AsType[*allreduce.RankError](err); assert.True(t, ok) {
				assert.Equal(t, 0, e.Rank)
				assert.Equal(t, 3, e.LaunchRank)
				assert.Equal(t, "pair", e.Group)
			}
		})
		assert.Regexp(t, `waiting for rank 3 \(.* for 30s: .* rank=2 host=\S+ group=pair group_rank=1\n`, logged.String())
	})
}

// An error must give a message the number that it has in the flight record.
func TestErrorNumbersMessagesLikeTheRecord(t *testing.T) {
	var receiver atomic.Pointer[allreduce.Group]
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x := []int32{0}
		if g.Rank() == 0 {
			send := allreduce.SendRequest(x, 1)
			assert.NoError(t, g.Do(ctx, allreduce.Batch(send, send, send)))
			awaitWaitingFor(ctx, &receiver, 0)
			g.Abort(errors.New("out of coffee"))
			return nil
		}

		recv := func() allreduce.Request { return allreduce.RecvRequest([]int32{0}, 0) }
		assert.NoError(t, g.Do(ctx, allreduce.Batch(recv(), recv(), recv()))) // three messages in one wait
		receiver.Store(g)
		assert.ErrorContains(t, allreduce.Recv(ctx, g, x, 0), "send/recv #4: ")
		return nil
	}))
}
