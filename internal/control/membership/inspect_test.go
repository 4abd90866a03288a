package membership

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The members are held up in their first reply while the notices of later inspectors overwrite each
// other. All inspectors must still get their replies.
func TestConcurrentInspections(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		release := make(chan struct{})
		for _, g := range j.gens {
			go g.ServeInspections(t.Context(), func(context.Context, bool) []byte {
				<-release
				return []byte{byte(g.Self)}
			})
		}

		var inspectors sync.WaitGroup
		start := time.Now()
		for range 8 {
			inspectors.Go(func() {
				lineages, err := Inspect(t.Context(), j.store, time.Second)
				if assert.NoError(t, err) {
					assert.Equal(t, [][]byte{{0}, {1}, {2}}, lineages[0].Replies)
				}
			})
			synctest.Wait()
		}

		close(release)
		inspectors.Wait()
		assert.Zero(t, time.Since(start), "an inspector waited for a timeout, in virtual time")
	})
}

func TestOnlyTargetsReplyInDetail(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		for _, g := range j.gens[:2] {
			go g.ServeInspections(t.Context(), func(_ context.Context, detailed bool) []byte {
				if !detailed {
					return []byte("brief")
				}
				assert.Equal(t, 1, g.Self)
				return []byte("details")
			})
		}

		lineages, err := Inspect(t.Context(), j.store, time.Second)
		require.NoError(t, err)
		replies, err := InspectInDetail(t.Context(), j.store, []Target{{lineages[0], 2}, {lineages[0], 1}}, time.Second)
		require.NoError(t, err)
		assert.Equal(t, [][]byte{nil, []byte("details")}, replies)
	})
}

func TestInspectOmitsEndedLineage(t *testing.T) {
	withJob(t, func(t *testing.T, j *job) {
		// No member serves inspections, so Inspect is still waiting when they all disappear.
		time.AfterFunc(time.Millisecond, func() {
			for _, c := range j.clients {
				c.Close()
			}
		})

		lineages, err := Inspect(t.Context(), j.store, time.Second)
		require.NoError(t, err)
		assert.Empty(t, lineages)
	})
}
