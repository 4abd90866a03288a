package shm

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// mustFinish fails the test if f does not return within 30 seconds.
func mustFinish(t *testing.T, what string, f func()) {
	t.Helper()
	done := make(chan struct{})
	go func() {
		f()
		close(done)
	}()

	select {
	case <-done:
	case <-time.After(testenv.TimeLimit(30 * time.Second)):
		t.Fatalf("timed out: %s", what)
	}
}

// TestManyBuffers checks that allocating and freeing need no cooperation from peers.
func TestManyBuffers(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 3, 4096)
	mustFinish(t, "allocating buffers", func() {
		var wg sync.WaitGroup
		for _, tr := range trs[:2] { // rank 2 does nothing
			wg.Go(func() { allocateMany(t, tr) })
		}
		wg.Wait()
	})
}

// allocateMany allocates 1000 buffers. It frees half of them at once, and the others at the end.
func allocateMany(t *testing.T, tr *shmTransport) {
	var kept []transport.MemoryRegion
	for i := range 1000 {
		r, err := allocRegion(tr, 4096)
		if !assert.NoError(t, err) {
			return
		}
		if i%10 == 0 {
			_, ok := tr.Address(r, 0)
			assert.True(t, ok, "Address failed for a shared region")
		}

		if i%2 == 0 {
			kept = append(kept, r)
		} else {
			assert.NoError(t, r.Close())
		}
	}

	for _, r := range kept {
		assert.NoError(t, r.Close())
	}
}

// TestAwaitClosedPeer checks that Await fails if the peer closed before the call.
func TestAwaitClosedPeer(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 3, 4096)
	trs[1].Close()
	mustFinish(t, "waiting for a closed peer", func() {
		_, err := trs[0].Await(t.Context(), 1, 0, 1)
		assert.ErrorIs(t, err, transport.ErrPeerClosed)
	})
}

// TestWakeBeforeMap checks that a pending Wake does not disturb Map.
func TestWakeBeforeMap(t *testing.T) {
	leak.Check(t)
	ctx, cancel := context.WithTimeout(t.Context(), testenv.TimeLimit(20*time.Second))
	defer cancel()
	trs, addrs := listenAll(t, Config{}, 2)
	for _, tr := range trs {
		defer tr.Close()
	}

	trs[0].Wake()
	mapAll(t, ctx, trs, addrs, 4096)
	for _, tr := range trs {
		assert.NoError(t, tr.Unmap())
	}
}

// TestNotifyWhileClosing checks that Close may run concurrently with Notify.
func TestNotifyWhileClosing(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 2, 4096)
	atomic.StoreUint64(&trs[1].local.header.waitingFor, waitingForRank(0)) // pretend that rank 1 sleeps waiting for rank 0

	began := make(chan struct{})
	var owner sync.WaitGroup
	owner.Go(func() {
		for i := range 2000 {
			trs[0].Notify()
			if i == 100 {
				close(began)
			}
		}
	})

	<-began
	trs[0].Close()
	owner.Wait()
}
