package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// A sendCounter is a driver that counts what one rank sends.
type sendCounter struct {
	transport.Driver
	bytes    atomic.Int64
	flushes  atomic.Int64 // polls that follow a send; TCP then makes one write per peer
	hasSends atomic.Bool
}

func (c *sendCounter) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := sendSpy{c.Driver, c.count}.Open(ctx, id)
	return flushCounter{tr, c}, err
}

func (c *sendCounter) count(r transport.Request) {
	c.bytes.Add(int64(r.Len))
	c.hasSends.Store(true)
}

type flushCounter struct {
	transport.Transport
	counter *sendCounter
}

func (t flushCounter) Poll(done []transport.Completion) (int, error) {
	if t.counter.hasSends.Swap(false) {
		t.counter.flushes.Add(1)
	}
	return t.Transport.Poll(done)
}

// runCounted runs f on ranks that are connected by TCP, and passes each its counter. Rank 0 is traced, which
// must not change what it sends.
func runCounted(t *testing.T, ranks int, f func(ctx context.Context, g *allreduce.Group, sent *sendCounter) error) {
	var counters []*sendCounter
	var configs []allreduce.Config
	for range ranks {
		counter := &sendCounter{Driver: tcpDriver()}
		counters = append(counters, counter)
		configs = append(configs, using(counter))
	}
	configs[0].Observer = new(observe.Trace)

	requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		return f(ctx, g, counters[g.Rank()])
	}))
}

// startAll starts the requests.
func startAll(ctx context.Context, g *allreduce.Group, requests []allreduce.Request) ([]*allreduce.Work, error) {
	var started []*allreduce.Work
	for _, r := range requests {
		w, err := g.Start(ctx, r)
		if err != nil {
			return nil, err
		}
		started = append(started, w)
	}
	return started, nil
}

func waitForAll(ctx context.Context, started []*allreduce.Work) error {
	var errs []error
	for _, w := range started {
		errs = append(errs, w.Wait(ctx))
	}
	return errors.Join(errs...)
}

// TestStartedCallsShareWrites includes four ranks, whose calls have two rounds.
func TestStartedCallsShareWrites(t *testing.T) {
	const calls = 60
	for _, ranks := range []int{2, 3, 4} {
		t.Run(fmt.Sprint(ranks), func(t *testing.T) {
			var queued atomic.Int64
			allQueued := make(chan struct{})

			runCounted(t, ranks, func(ctx context.Context, g *allreduce.Group, sent *sendCounter) error {
				if err := g.Barrier(ctx); err != nil { // tests the new connections
					return err
				}

				// The first call holds up the queue until every rank has started the others.
				gate := reduce.Func("gate", true, func(_, _ []int32) { <-allQueued })
				first := []int32{0}
				requests := []allreduce.Request{allreduce.AllReduceRequest(first, first, gate)}
				sums := slices.Repeat([]int32{1}, calls)
				for i := range sums {
					requests = append(requests, allreduce.AllReduceRequest(sums[i:i+1], sums[i:i+1], reduce.Sum))
				}

				before := sent.flushes.Load()
				started, err := startAll(ctx, g, requests)
				if queued.Add(1) == int64(ranks) {
					close(allQueued)
				}
				if err := errors.Join(err, waitForAll(ctx, started)); err != nil {
					return err
				}

				assert.Equal(t, slices.Repeat([]int32{int32(ranks)}, calls), sums)
				assert.LessOrEqual(t, sent.flushes.Load()-before, int64(2*(ranks-1)), "a few per round, and not one per call")
				return nil
			})
		})
	}
}

// TestDependentCallsKeepTheirOrder starts calls that read or overwrite the buffers of earlier ones.
func TestDependentCallsKeepTheirOrder(t *testing.T) {
	for name, launch := range sampleLaunchers(t, launchers()) {
		t.Run(name, func(t *testing.T) {
			requireNoErrors(t, launch(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
				for range 20 {
					x := []int32{1, 0, 0, int32(g.Rank()), 5}
					started, err := startAll(ctx, g, []allreduce.Request{
						allreduce.AllReduceRequest(x[1:2], x[0:1], reduce.Sum),
						allreduce.AllReduceRequest(x[2:3], x[1:2], reduce.Sum), // reads a result
						allreduce.AllReduceRequest(x[1:2], x[4:5], reduce.Sum), // overwrites an input
						allreduce.BroadcastRequest(x[3:4], x[3:4], 2),
						allreduce.AllReduceRequest(x[3:5], x[3:5], reduce.Sum), // overlaps both
					})
					if err := errors.Join(err, waitForAll(ctx, started)); err != nil {
						return err
					}
					assert.Equal(t, []int32{1, 15, 9, 6, 15}, x)
				}
				return nil
			}))
		})
	}
}

// TestWaitNeedsNoLaterCall checks that the first of two started calls completes although the peer begins the second only
// after that.
func TestWaitNeedsNoLaterCall(t *testing.T) {
	for name, launch := range sampleLaunchers(t, launchers()) {
		t.Run(name, func(t *testing.T) {
			firstDone := make(chan struct{})
			requireNoErrors(t, launch(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
				if err := g.Barrier(ctx); err != nil { // calls overlap only once they have connections
					return err
				}

				x, y := []int32{1}, []int32{2}
				defer func() { assert.Equal(t, []int32{2, 4}, []int32{x[0], y[0]}) }()
				if g.Rank() == 1 {
					err := allreduce.AllReduce(ctx, g, x, reduce.Sum)
					<-firstDone
					return errors.Join(err, allreduce.AllReduce(ctx, g, y, reduce.Sum))
				}

				requests := []allreduce.Request{allreduce.AllReduceRequest(x, x, reduce.Sum), allreduce.AllReduceRequest(y, y, reduce.Sum)}
				started, err := startAll(ctx, g, requests)
				if err == nil {
					err = started[0].Wait(ctx)
				}
				close(firstDone)
				return errors.Join(err, waitForAll(ctx, started))
			}))
		})
	}
}

// TestPeersReceiveOnlyTheirBlocks bounds the bytes of small block collectives. A log-round algorithm forwards some.
func TestPeersReceiveOnlyTheirBlocks(t *testing.T) {
	testenv.Long(t)
	const block = 256 // elements
	for _, ranks := range []int{4, 8} {
		for _, name := range []string{"alltoall", "reducescatter"} {
			t.Run(fmt.Sprint(name, ranks), func(t *testing.T) {
				runCounted(t, ranks, func(ctx context.Context, g *allreduce.Group, sent *sendCounter) error {
					src, dst := make([]float32, ranks*block), make([]float32, ranks*block)
					request := allreduce.AllToAllRequest(dst, src)
					if name == "reducescatter" {
						request = allreduce.ReduceScatterRequest(dst[:block], src, reduce.Sum)
					}

					if err := g.Do(ctx, request); err != nil { // tests the new connections
						return err
					}
					before := sent.bytes.Load()
					err := g.Do(ctx, request)
					payload := int64((ranks - 1) * block * reduce.Float32.Size())
					assert.Less(t, sent.bytes.Load()-before, 2*payload)
					return err
				})
			})
		}
	}
}

// TestNewLengthAllocatesNothing also covers Start, which allocates only its handle.
func TestNewLengthAllocatesNothing(t *testing.T) {
	const rounds = 50
	measured := make(chan struct{})

	requireNoErrors(t, runQuietPair(t, using(shmDriver()), func(ctx context.Context, g *allreduce.Group) error {
		x := make([]float32, 1024) // the lengths above 960 are one size class
		length := len(x)
		var err error
		round := func() {
			length--
			if err == nil {
				err = allreduce.AllReduce(ctx, g, x[:length], reduce.Max)
			}
			if err == nil {
				err = startAndWait(ctx, g, allreduce.AllReduceRequest(x[1:length], x[1:length], reduce.Max))
			}
		}
		round()

		// Rank 0 measures the whole process.
		if g.Rank() == 1 {
			for range 1 + rounds { // AllocsPerRun has one warm-up
				round()
			}
			<-measured
			return err
		}

		defer close(measured)
		allocs := testing.AllocsPerRun(rounds, round)
		if !testenv.Race {
			assert.LessOrEqual(t, allocs, 2.0, "one Work on each rank")
		}
		return err
	}))
}
