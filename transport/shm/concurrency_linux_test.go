package shm

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/transport"
)

// mustFinish fails the test if f does not return within 30 seconds.
func mustFinish(t *testing.T, what string, f func()) {
	t.Helper()
	done := make(chan struct{})
	go func() { f(); close(done) }()
	select {
	case <-done:
	case <-time.After(30 * time.Second):
		t.Fatalf("timed out: %s", what)
	}
}

// TestManyBuffers checks that allocating and freeing need no cooperation from peers.
func TestManyBuffers(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 3, 4096)
	mustFinish(t, "allocating buffers", func() {
		var both sync.WaitGroup
		for _, tr := range trs[:2] {
			both.Go(func() {
				var kept []transport.MemoryRegion
				for i := range 1000 {
					r, err := allocRegion(tr, 4096)
					if err != nil {
						t.Error(err)
						return
					}
					if i%10 == 0 {
						if _, ok := tr.Address(r, 0); !ok {
							t.Error("Address failed for a shared region")
						}
					}
					if i%2 == 0 {
						kept = append(kept, r)
					} else if err := r.Close(); err != nil {
						t.Error(err)
					}
				}
				for _, r := range kept {
					assert.NoError(t, r.Close())
				}
			})
		}
		both.Wait()
	})
}

// TestAwaitClosedPeer checks that Await fails if the peer closed before the call.
func TestAwaitClosedPeer(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 3, 4096)
	trs[1].Close()
	mustFinish(t, "waiting for a closed peer", func() {
		_, err := trs[0].Await(t.Context(), []int{1}, 0, 1)
		assert.ErrorIs(t, err, transport.ErrPeerClosed)
	})
}

// TestWakeBeforeMap checks that a pending Wake does not disturb Map.
func TestWakeBeforeMap(t *testing.T) {
	leak.Check(t)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	addrs := map[int]string{}
	trs := config(Config{}).Open(t, 2)
	for rank, tr := range trs {
		defer tr.Close()
		l, err := tr.Listen(ctx)
		require.NoError(t, err)
		addrs[rank] = l.Addr()
	}
	trs[0].Wake()
	var all sync.WaitGroup
	for rank, tr := range trs {
		all.Go(func() {
			assert.NoError(t, tr.(*Transport).Map(ctx, addrs, 4096), "rank %d", rank)
		})
	}
	all.Wait()
	for _, tr := range trs {
		assert.NoError(t, tr.(*Transport).Unmap())
	}
}

// TestNotifyWhileClosing checks that Close may run concurrently with Notify.
func TestNotifyWhileClosing(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 2, 4096)
	atomic.StoreUint64(&trs[1].local.header.waitingFor, 2) // pretend that rank 1 sleeps waiting for rank 0
	began := make(chan struct{})
	var owner sync.WaitGroup
	owner.Go(func() {
		for i := range 2000 {
			if trs[0].Notify(); i == 100 {
				close(began)
			}
		}
	})
	<-began
	trs[0].Close()
	owner.Wait()
}
