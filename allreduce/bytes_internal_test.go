package allreduce

import (
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/sys/gobvalue"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// TestImpossibleLengths has rank 1 announce a length that rank 0 cannot allocate.
func TestImpossibleLengths(t *testing.T) {
	for _, length := range []int{-1, math.MinInt, math.MaxInt} {
		t.Run(fmt.Sprint("AllGatherBytes/", length), func(t *testing.T) {
			announcement := AllGatherRequest(make([]int, 2), []int{length})
			checkAnnouncement(t, wire.AllGatherBytes, announcement, func(g *Group) error {
				_, err := AllGatherBytes(t.Context(), g, []byte("data"))
				return err
			})
		})
	}

	t.Run("BroadcastBytes", func(t *testing.T) {
		length := []int{-1}
		checkAnnouncement(t, wire.BroadcastBytes, BroadcastRequest(length, length, 1), func(g *Group) error {
			_, err := BroadcastBytes(t.Context(), g, nil, 1)
			return err
		})
	})
}

// TestOversizedValues has rank 1 announce a value that a correct rank would refuse to send.
func TestOversizedValues(t *testing.T) {
	own := []announcement{{Type: gobvalue.TypeOf[byte]().ID, Length: MaxValueSize + 1}}
	all := make([]announcement, 2)

	checkAnnouncement(t, wire.AllGatherValue, AllGatherRequest(all, own), func(g *Group) error {
		_, err := AllGatherValue[byte](t.Context(), g, 1)
		return err
	})
	checkAnnouncement(t, wire.GatherValue, AllGatherRequest(all, own), func(g *Group) error {
		_, err := GatherValue[byte](t.Context(), g, 1, 0)
		return err
	})
	checkAnnouncement(t, wire.Exchange, AllToAllRequest(all, slices.Repeat(own, 2)), func(g *Group) error {
		_, err := Exchange(t.Context(), g, make([][]byte, 2))
		return err
	})

	own[0].Root = 1
	checkAnnouncement(t, wire.BroadcastValue, AllGatherRequest(all, own), func(g *Group) error {
		_, err := BroadcastValue[byte](t.Context(), g, 1, 1)
		return err
	})
}

// checkAnnouncement checks that call on rank 0 blames rank 1, which runs announcement as the first step of caller.
func checkAnnouncement(t *testing.T, caller wire.Caller, announcement Request, call func(*Group) error) {
	store := rdzv.NewMemory()
	drivers := []transport.Driver{inproc.NewNetwork(inproc.Config{})}
	var errs [2]error
	var ranks sync.WaitGroup
	for rank := range errs {
		ranks.Go(func() {
			client := store.Client()
			defer client.Close()
			g, err := Join(t.Context(), Config{Rank: rank, WorldSize: 2, Store: client, Drivers: drivers, Logger: slog.New(slog.DiscardHandler)})
			if !assert.NoError(t, err) {
				return
			}
			defer g.Close()

			if rank == 0 {
				errs[rank] = call(g)
				return
			}
			_ = g.doAs(t.Context(), caller, announcement) // the abort may overtake it
			errs[rank] = g.Barrier(t.Context())
		})
	}
	ranks.Wait()

	for _, err := range errs {
		var failure *RankError
		require.ErrorAs(t, err, &failure)
		assert.Equal(t, 1, failure.Rank)
		assert.ErrorContains(t, err, record.CallerName(caller)+": announced a value of")
	}
}
