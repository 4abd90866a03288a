package workload

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// openBarriers returns every rank's end of a new Barrier.
func openBarriers(t *testing.T, ranks int, bound bool) []*Barrier {
	path, err := CreateBarrier(ranks, bound)
	require.NoError(t, err)
	defer os.Remove(path)

	var barriers []*Barrier
	for rank := range ranks {
		b, err := OpenBarrier(path, rank, ranks, 1)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, b.Close()) })
		barriers = append(barriers, b)
	}
	return barriers
}

// TestBarrier checks that no rank leaves before all have arrived, also if they outnumber the CPUs.
func TestBarrier(t *testing.T) {
	for ranks, bound := range map[int]bool{2: true, runtime.NumCPU() + 2: false} {
		var arrived atomic.Int64
		var wg sync.WaitGroup
		for _, b := range openBarriers(t, ranks, bound) {
			b.holdsAllPs = true // the ranks share this process
			wg.Go(func() {
				for round := 1; round <= 5; round++ {
					arrived.Add(1)
					assert.NoError(t, b.Wait(t.Context()))
					assert.GreaterOrEqual(t, int(arrived.Load()), round*ranks)
				}
			})
		}
		wg.Wait()
	}
}

func TestBarrierCanceled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	assert.ErrorIs(t, openBarriers(t, 2, true)[0].Wait(ctx), context.Canceled)
}

func TestBarrierAfterRankExits(t *testing.T) {
	exited := exec.CommandContext(t.Context(), "true")
	require.NoError(t, exited.Run())

	b := openBarriers(t, 2, true)[0]
	*b.word(1, pidWord) = uint64(exited.Process.Pid)
	assert.EqualError(t, b.Wait(t.Context()), "barrier: rank 1 has exited")
}

func TestBarrierOfAnotherJob(t *testing.T) {
	path, err := CreateBarrier(2, false)
	require.NoError(t, err)
	defer os.Remove(path)

	_, err = OpenBarrier(path, 2, 3, 1)
	assert.ErrorContains(t, err, "has 512 bytes, want 768")
}

// TestBarrierMatchesPeers compares the constants with those in the C side of the protocol.
func TestBarrierMatchesPeers(t *testing.T) {
	header, err := os.ReadFile("../../../../bench/peers/protocol.h")
	require.NoError(t, err)

	want := fmt.Sprintf("SLOT_WORDS = %d, ARRIVALS_WORD = %d, PID_WORD = %d, SPINS_WORD = %d, YIELDS_PER_CHECK = %d }",
		slotWords, arrivalsWord, pidWord, spinsWord, yieldsPerCheck)
	assert.Contains(t, string(header), want)
}
