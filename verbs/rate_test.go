//go:build linux && cgo

package verbs_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/verbs"
)

const lineRate = 400e9 / 8 // in bytes per second

var delays = []time.Duration{5 * time.Microsecond, 50 * time.Microsecond}

// wireTime returns the time that n bytes take at the line rate.
func wireTime(n int) time.Duration { return time.Duration(float64(n) / lineRate * 1e9) }

// A step is what each rank does with its buffer from Alloc.
type step func(ctx context.Context, g *allreduce.Group, x []byte) error

// timeOnModel returns the virtual time that the slowest rank needs for f on n bytes, after one run to warm up.
func timeOnModel(t *testing.T, delay time.Duration, ranks, n int, f step) time.Duration {
	times := make([]time.Duration, ranks)
	synctest.Test(t, func(t *testing.T) {
		store := rendezvous.NewMemory()
		defer store.Close()
		drivers := []transport.Driver{verbs.NewModel(lineRate, delay)}
		start := time.Now().Add(time.Second)

		var running sync.WaitGroup
		for rank := range ranks {
			running.Go(func() {
				config := allreduce.Config{Rank: rank, WorldSize: ranks, Store: store, Drivers: drivers}
				g, err := allreduce.Join(t.Context(), config)
				if !assert.NoError(t, err) {
					return
				}
				defer func() { assert.NoError(t, g.Close()) }()
				x, err := allreduce.Alloc[byte](g, n)
				if !assert.NoError(t, err) {
					return
				}

				assert.NoError(t, f(t.Context(), g, x))
				<-time.After(time.Until(start))
				assert.NoError(t, f(t.Context(), g, x))
				times[rank] = time.Since(start)
				assert.NoError(t, allreduce.Free(g, x))
			})
		}
		running.Wait()
	})
	return slices.Max(times)
}

func sum(ctx context.Context, g *allreduce.Group, x []byte) error {
	return allreduce.AllReduce(ctx, g, x, reduce.Sum)
}

func TestRateOfAllReduce(t *testing.T) {
	testenv.Long(t)
	const ranks, n = 4, 64 << 20
	for _, delay := range delays {
		t.Run(fmt.Sprint(delay), func(t *testing.T) {
			took := timeOnModel(t, delay, ranks, n, sum)
			share := float64(wireTime(2*n*(ranks-1)/ranks)) / float64(took)
			t.Logf("%v, %.2f of the line rate", took, share)
			assert.Greater(t, share, 0.9)
		})
	}
}

// TestRateOfTwoRanks covers the pairwise AllReduce, which reaches less than a quarter with the smallest sub-chunks.
func TestRateOfTwoRanks(t *testing.T) {
	const n = 32 << 20
	took := timeOnModel(t, slices.Max(delays), 2, n, sum)
	assert.Less(t, took, 2*wireTime(n))
}

// stream returns a step in which rank 0 sends count messages to rank 1. The messages may share their memory.
func stream(size, count int, blocking bool) step {
	return func(ctx context.Context, g *allreduce.Group, x []byte) error {
		request := allreduce.RecvRequest(x[:size], 0)
		if g.Rank() == 0 {
			request = allreduce.SendRequest(x[:size], 1)
		}

		var started []*allreduce.Work
		for range count {
			if blocking {
				if err := g.Do(ctx, request); err != nil {
					return err
				}
				continue
			}
			w, err := g.Start(ctx, request)
			if err != nil {
				return err
			}
			started = append(started, w)
		}
		for _, w := range started {
			if err := w.Wait(ctx); err != nil {
				return err
			}
		}
		return nil
	}
}

// TestRateOfMessages counts the round trips that a stream takes in addition to its bytes.
func TestRateOfMessages(t *testing.T) {
	testenv.Long(t)
	for _, c := range []struct {
		size, count int
		blocking    bool
		roundTrips  float64
	}{
		{size: 64, count: 1024, blocking: true, roundTrips: 16},
		{size: 64 << 10, count: 256, roundTrips: 8},
		{size: 256 << 10, count: 256, roundTrips: 8},
		{size: 2 << 20, count: 32, roundTrips: 8},
		{size: 16 << 20, count: 4, roundTrips: 8},
		{size: 256 << 10, count: 16, blocking: true, roundTrips: 2*16 + 1},
		{size: 32 << 20, count: 1, blocking: true, roundTrips: 4},
	} {
		for _, delay := range delays {
			t.Run(fmt.Sprintf("%dx%d/%v", c.count, c.size, delay), func(t *testing.T) {
				took := timeOnModel(t, delay, 2, c.size, stream(c.size, c.count, c.blocking))
				roundTrips := float64(took-wireTime(c.size*c.count)) / float64(2*delay)
				t.Logf("%v, with %.1f round trips", took, roundTrips)
				assert.LessOrEqual(t, roundTrips, c.roundTrips)
			})
		}
	}
}
