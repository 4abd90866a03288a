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

func TestRateOfAllReduce(t *testing.T) {
	testenv.Long(t)
	const ranks, n = 4, 64 << 20
	for _, delay := range delays {
		t.Run(fmt.Sprint(delay), func(t *testing.T) {
			took := timeOnModel(t, delay, ranks, n, func(ctx context.Context, g *allreduce.Group, x []byte) error {
				return allreduce.AllReduce(ctx, g, x, reduce.Sum)
			})
			share := float64(wireTime(2*n*(ranks-1)/ranks)) / float64(took)
			t.Logf("%v, %.2f of the line rate", took, share)
		})
	}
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

func TestRateOfMessages(t *testing.T) {
	for _, blocking := range []bool{false, true} {
		for _, c := range [][2]int{{64, 1024}, {4096, 256}, {64 << 10, 256}, {256 << 10, 256}, {2 << 20, 32}, {16 << 20, 8}, {128 << 20, 1}} {
			for _, delay := range delays {
				took := timeOnModel(t, delay, 2, c[0], stream(c[0], c[1], blocking))
				t.Logf("%v %v %v: %v %.2f trips %.1f", blocking, c, delay, took, float64(wireTime(c[0]*c[1]))/float64(took), float64(took-wireTime(c[0]*c[1]))/float64(2*delay))
			}
		}
	}
}
