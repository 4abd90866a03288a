package shm

import (
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/internal/test/leak"
)

// disableSpinning makes Await sleep almost immediately, with a futex timeout of an hour.
func disableSpinning(trs []*Transport) {
	for _, tr := range trs {
		tr.local.spinner, tr.local.firstSleep = spinwait.Spinner{Oversubscribed: true}, time.Hour
	}
}

// TestNoLostWakeups alternates between waiting for all ranks and for a subset. A lost wakeup hangs.
func TestNoLostWakeups(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 3, 4096)
	disableSpinning(trs)
	mustFinish(t, "waiting for a wakeup", func() {
		var wg sync.WaitGroup
		for rank, tr := range trs {
			wg.Go(func() {
				for round := uint64(1); round <= 3000; round++ {
					atomic.StoreUint64(flagPtr(tr, rank, 0), round)
					tr.Notify()
					ranks := []int{0, 1, 2}
					if round%3 == 0 { // wait for a subset
						ranks = []int{(rank + int(round/3)) % 3, rank}
					}
					if ok, err := tr.Await(t.Context(), ranks, 0, round); err != nil || !ok {
						t.Errorf("rank %d, round %d: %t, %v", rank, round, ok, err)
						return
					}
				}
			})
		}
		wg.Wait()
	})
}

// TestStoreRacesWithSleep stores flags while the waiter is going to sleep.
func TestStoreRacesWithSleep(t *testing.T) {
	t.Run("all", func(t *testing.T) { testStoreRacesWithSleep(t, 2, []int{1}) })
	t.Run("some", func(t *testing.T) { testStoreRacesWithSleep(t, 4, []int{1, 2}) })
}

func testStoreRacesWithSleep(t *testing.T, ranks int, others []int) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, ranks, 4096)
	disableSpinning(trs)
	const last = math.MaxUint64
	mustFinish(t, "waiting for a wakeup", func() {
		var wg sync.WaitGroup
		wg.Go(func() {
			for round := uint64(1); atomic.LoadUint64(flagPtr(trs[0], 1, 0)) != last; round++ {
				atomic.StoreUint64(flagPtr(trs[0], 0, 0), round)
				if ok, err := trs[0].Await(t.Context(), others, 0, round); err != nil || !ok {
					t.Errorf("round %d: %t, %v", round, ok, err)
					return
				}
			}
		})
		start := time.Now()
		for round := uint64(1); round < last; round++ {
			for begun := flagPtr(trs[1], 0, 0); atomic.LoadUint64(begun) < round; {
				runtime.Gosched()
			}
			delay := round % 500                                      // sweep the race window
			if round == 20_000 || time.Since(start) > 2*time.Second { // fewer rounds on a loaded machine
				round = last
			}
			for _, rank := range others {
				for range delay {
					pause()
				}
				atomic.StoreUint64(flagPtr(trs[rank], rank, 0), round)
				trs[rank].Notify()
			}
			if round == last {
				break
			}
		}
		wg.Wait()
	})
}

// TestLastArrivalWakes checks that a rank waiting for all peers is woken once, by the last of them.
func TestLastArrivalWakes(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 4, 4096)
	disableSpinning(trs)
	h := trs[0].local.header
	done := make(chan struct{})
	go func() {
		defer close(done)
		atomic.StoreUint64(flagPtr(trs[0], 0, 0), 1)
		ok, err := trs[0].Await(t.Context(), []int{0, 1, 2, 3}, 0, 1)
		assert.True(t, ok)
		assert.NoError(t, err)
	}()
	for atomic.LoadUint64(&h.waitingFor) == awake {
		runtime.Gosched()
	}
	for _, rank := range []int{2, 1, 3} {
		assert.Zero(t, atomic.LoadUint32(&h.futex), "woken before rank %d arrived", rank)
		atomic.StoreUint64(flagPtr(trs[rank], rank, 0), 1)
		trs[rank].Notify()
	}
	mustFinish(t, "waiting for a wakeup", func() { <-done })
	assert.EqualValues(t, 1, atomic.LoadUint32(&h.futex))
}

// TestWakePeer checks that a request is triggered once, and not after it has been canceled.
func TestWakePeer(t *testing.T) {
	trs := mapRanks(t, Config{}, 2, 4096)
	const rounds = 20
	for range rounds {
		woken := make(chan struct{})
		trs[0].OnPeerWake(sync.OnceFunc(func() { close(woken) }))
		trs[1].WakePeer(0)
		trs[1].WakePeer(0)
		mustFinish(t, "waiting for a wakeup", func() { <-woken })
		trs[0].OnPeerWake(func() {})
		trs[0].OnPeerWake(nil)
		trs[1].WakePeer(0)
	}
	assert.EqualValues(t, rounds, atomic.LoadUint32(&trs[0].local.header.peerWakes))
}
