package shm

import (
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/spinwait"
)

// sleepy has ranks sleep as soon as they wait, until somebody wakes them.
func sleepy(trs []*Transport) {
	for _, tr := range trs {
		tr.team.turns, tr.team.napFor = spinwait.Turns{Crowded: true}, time.Hour
	}
}

// TestNaps: no wake-up is lost. Ranks wait for all others, and for one, and would sleep for an hour.
func TestNaps(t *testing.T) {
	leak.Check(t)
	trs := assembled(t, Config{}, 3, 4096)
	sleepy(trs)
	ends(t, "a rank that was not woken", func() {
		var wg sync.WaitGroup
		for rank, tr := range trs {
			wg.Go(func() {
				for round := uint64(1); round <= 3000; round++ {
					atomic.StoreUint64(word(tr, rank, 0), round)
					tr.Notify()
					ranks := []int{0, 1, 2}
					if round%3 == 0 { // to the next, each in another order
						ranks = []int{(rank + int(round)) % 3, rank}
					}
					if there, err := tr.Await(t.Context(), ranks, 0, round); err != nil || !there {
						t.Errorf("rank %d, round %d: %t, %v", rank, round, there, err)
						return
					}
				}
			})
		}
		wg.Wait()
	})
}

// TestNapAsTheWordsCome: a word that comes while a rank falls asleep is seen, or wakes it; and so does
// the next.
func TestNapAsTheWordsCome(t *testing.T) {
	t.Run("all", func(t *testing.T) { napAsTheWordsCome(t, 2, []int{1}) })
	t.Run("some", func(t *testing.T) { napAsTheWordsCome(t, 4, []int{1, 2}) })
}

func napAsTheWordsCome(t *testing.T, members int, others []int) {
	leak.Check(t)
	trs := assembled(t, Config{}, members, 4096)
	sleepy(trs)
	const last = math.MaxUint64
	ends(t, "a rank that was not woken", func() {
		var wg sync.WaitGroup
		wg.Go(func() {
			for round := uint64(1); atomic.LoadUint64(word(trs[0], 1, 0)) != last; round++ {
				atomic.StoreUint64(word(trs[0], 0, 0), round)
				if there, err := trs[0].Await(t.Context(), others, 0, round); err != nil || !there {
					t.Errorf("round %d: %t, %v", round, there, err)
					return
				}
			}
		})
		start := time.Now()
		for round := uint64(1); round < last; round++ {
			for begun := word(trs[1], 0, 0); atomic.LoadUint64(begun) < round; {
				runtime.Gosched()
			}
			moment := round % 500                                     // every one of the fall
			if round == 20_000 || time.Since(start) > 2*time.Second { // a loaded machine makes fewer
				round = last
			}
			for _, rank := range others {
				for range moment {
					pause()
				}
				atomic.StoreUint64(word(trs[rank], rank, 0), round)
				trs[rank].Notify()
			}
			if round == last {
				break
			}
		}
		wg.Wait()
	})
}

// TestLastArrivalWakes: who waits for all others is woken once, by the last of them.
func TestLastArrivalWakes(t *testing.T) {
	leak.Check(t)
	trs := assembled(t, Config{}, 4, 4096)
	sleepy(trs)
	h := trs[0].team.header
	done := make(chan struct{})
	go func() {
		defer close(done)
		atomic.StoreUint64(word(trs[0], 0, 0), 1)
		there, err := trs[0].Await(t.Context(), []int{0, 1, 2, 3}, 0, 1)
		assert.True(t, there)
		assert.NoError(t, err)
	}()
	for atomic.LoadUint64(&h.bed) == awake {
		runtime.Gosched()
	}
	for _, rank := range []int{2, 1, 3} {
		assert.Zero(t, atomic.LoadUint32(&h.bell), "rung before rank %d came", rank)
		atomic.StoreUint64(word(trs[rank], rank, 0), 1)
		trs[rank].Notify()
	}
	ends(t, "a rank that was not woken", func() { <-done })
	assert.EqualValues(t, 1, atomic.LoadUint32(&h.bell))
}
