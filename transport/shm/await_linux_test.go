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
func disableSpinning(trs []*shmTransport) {
	for _, tr := range trs {
		tr.local.spinner = spinwait.Spinner{Oversubscribed: true}
		tr.local.firstSleep = time.Hour
	}
}

// TestNoLostWakeups runs barriers in which the ranks wait for each other in changing order. A lost wakeup hangs.
func TestNoLostWakeups(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 3, 4096)
	disableSpinning(trs)

	runRank := func(rank int) {
		for round := uint64(1); round <= 3000; round++ {
			arrive(trs[rank], round)

			for i := range trs {
				peer := (rank + int(round) + i) % len(trs)
				ok, err := trs[rank].Await(t.Context(), peer, 0, round)
				if err != nil || !ok {
					t.Errorf("rank %d, round %d: %t, %v", rank, round, ok, err)
					return
				}
			}
		}
	}

	mustFinish(t, "waiting for a wakeup", func() {
		var wg sync.WaitGroup
		for rank := range trs {
			wg.Go(func() { runRank(rank) })
		}
		wg.Wait()
	})
}

// TestStoreRacesWithSleep stores flags while the waiter is going to sleep. A lost wakeup hangs.
func TestStoreRacesWithSleep(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 2, 4096)
	disableSpinning(trs)
	const finished = math.MaxUint64 // as a flag, it ends any wait
	rounds := uint64(20_000)
	if testing.Short() {
		rounds = 2000
	}

	// The waiter's own flag announces that it is about to wait.
	waiterFlag := flagOf(trs[0], 0)
	wait := func() {
		for round := uint64(1); atomic.LoadUint64(flagOf(trs[0], 1)) != finished; round++ {
			atomic.StoreUint64(waiterFlag, round)
			ok, err := trs[0].Await(t.Context(), 1, 0, round)
			if err != nil || !ok {
				t.Errorf("round %d: %t, %v", round, ok, err)
				return
			}
		}
	}

	// The writer arrives after a delay that changes with the round, so that its stores fall on
	// every step of the waiter's way to sleep.
	write := func() {
		start := time.Now()
		for round := uint64(1); ; round++ {
			for atomic.LoadUint64(waiterFlag) < round {
				runtime.Gosched()
			}

			value := round
			if round == rounds || time.Since(start) > 2*time.Second { // fewer rounds on a loaded machine
				value = finished
			}
			for range round % 500 {
				pause()
			}
			arrive(trs[1], value)
			if value == finished {
				return
			}
		}
	}

	mustFinish(t, "waiting for a wakeup", func() {
		var wg sync.WaitGroup
		wg.Go(wait)
		write()
		wg.Wait()
	})
}

// TestOnlyAwaitedFlagWakes checks that neither another rank nor a smaller value wakes a sleeper.
func TestOnlyAwaitedFlagWakes(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 3, 4096)
	disableSpinning(trs)
	h := trs[0].local.header

	done := make(chan struct{})
	go func() {
		defer close(done)
		ok, err := trs[0].Await(t.Context(), 1, 0, 2)
		assert.True(t, ok)
		assert.NoError(t, err)
	}()
	for atomic.LoadUint64(&h.waitingFor) == awake {
		runtime.Gosched()
	}

	// The futex word counts the wakeups.
	arrive(trs[2], 2)
	arrive(trs[1], 1)
	assert.Zero(t, atomic.LoadUint32(&h.futex))

	arrive(trs[1], 2)
	mustFinish(t, "waiting for a wakeup", func() { <-done })
	assert.EqualValues(t, 1, atomic.LoadUint32(&h.futex))
}

// TestWakePeer checks that a request is triggered once, and not after it has been canceled.
func TestWakePeer(t *testing.T) {
	trs := mapRanks(t, Config{}, 2, 4096)
	const rounds = 20
	for range rounds {
		// Two calls for one request: one signal.
		woken := make(chan struct{})
		trs[0].OnPeerWake(sync.OnceFunc(func() { close(woken) }))
		trs[1].WakePeer(0)
		trs[1].WakePeer(0)
		mustFinish(t, "waiting for a wakeup", func() { <-woken })

		// A canceled request: no signal.
		trs[0].OnPeerWake(func() {})
		trs[0].OnPeerWake(nil)
		trs[1].WakePeer(0)
	}

	signals := atomic.LoadUint32(&trs[0].local.header.peerWakes)
	assert.EqualValues(t, rounds, signals)
}
