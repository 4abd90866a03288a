package doctor

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// TestDelayedRankSeesVerdict has a store that outlives rank 0, as that of ringo run does.
func TestDelayedRankSeesVerdict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := rendezvous.NewMemory()
		defer store.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		x := &exchange{store: &rdzv.Handle{Store: store}}
		done := Rank{Rank: 1, Done: true}
		require.NoError(t, x.publish(ctx, done))

		var leader sync.WaitGroup
		defer leader.Wait()
		leader.Go(func() {
			x.announce(ctx, healthy)
			x.commitBriefly(ctx, rendezvous.Delete(verdictKey)) // as the end of its lease does
		})

		synctest.Wait() // until rank 0 has done all that it can do alone
		verdict, err := x.submit(ctx, done)
		require.NoError(t, err)
		require.Equal(t, healthy, verdict)
	})
}
