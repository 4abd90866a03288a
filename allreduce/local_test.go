package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// localLen is the number of elements in the buffers of these tests, too many for a small call.
const localLen = 20_000

// localCalls returns the calls that do not communicate, by name. Each releases what it acquires.
func localCalls(g *allreduce.Group) map[string]func() error {
	x := make([]int, localLen)
	prepare := func(r allreduce.Request) func() error {
		return func() error {
			p, err := g.Prepare(r)
			if err != nil {
				return err
			}
			return p.Close()
		}
	}

	return map[string]func() error{
		"Prepare a collective": prepare(allreduce.AllReduceRequest(x, x, reduce.Max)),
		"Prepare a barrier":    prepare(allreduce.BarrierRequest()),
		"Prepare a send":       prepare(allreduce.SendRequest(x, 1)),
		"Explain": func() error {
			_, err := g.Explain(allreduce.BroadcastRequest(x, x, 1))
			return err
		},
		"Alloc and Free": func() error {
			y, err := allreduce.Alloc[int](g, 2*localLen) // needs a slab of its own
			if err != nil {
				return err
			}
			return allreduce.Free(g, y)
		},
		"Buffer": func() error {
			b, err := g.Alloc(100)
			if err != nil {
				return err
			}
			return b.Close()
		},
		"Register": func() error {
			r, err := allreduce.RegisterSlice(g, x)
			if err != nil {
				return err
			}
			return r.Close()
		},
		"accessors": func() error {
			_ = g.Info()
			_ = g.Members()
			_ = g.FlightRecord()
			return nil
		},
	}
}

// runLocalCalls makes all local calls at once and waits for them.
func runLocalCalls(t *testing.T, g *allreduce.Group) {
	var wg sync.WaitGroup
	for name, call := range localCalls(g) {
		wg.Go(func() { assert.NoError(t, call(), name) })
	}
	wg.Wait()
}

// whileBlocked starts op, which cannot complete before resume is called. Once op waits for a peer, it
// calls f and then resume. It returns the result of op.
func whileBlocked(ctx context.Context, g *allreduce.Group, op func() error, f, resume func()) error {
	result := make(chan error, 1)
	go func() { result <- op() }()
	for g.FlightRecord().Wait == nil && len(result) == 0 && ctx.Err() == nil {
		runtime.Gosched()
	}

	f()
	resume()
	return <-result
}

// localLaunchers is launchersWithVerbs with a transport that pins memory, also without an RDMA device.
func localLaunchers() map[string]launcher {
	all := launchersWithVerbs()
	all["pinning"] = func(t *testing.T, ranks int, c allreduce.Config, f rankFunc) []error {
		c.Drivers = []transport.Driver{withPinning(tcpDriver())}
		return runGroup(t, ranks, c, f)
	}
	return all
}

// receiveFromLast sends x from the last rank to rank 0.
func receiveFromLast(ctx context.Context, g *allreduce.Group, x []int) error {
	last := g.Size() - 1
	switch g.Rank() {
	case last:
		x[len(x)-1] = 7
		return allreduce.Send(ctx, g, x, 0)
	case 0:
		x[len(x)-1] = 0
		if err := allreduce.Recv(ctx, g, x, last); err != nil {
			return err
		}
		if got := x[len(x)-1]; got != 7 {
			return fmt.Errorf("received %d, want 7", got)
		}
	}
	return nil
}

// TestLocalCallsDoNotWait makes every call that does not communicate while an operation of the same rank
// waits for its peers, which join it only afterward. It also closes the registration of that operation.
func TestLocalCallsDoNotWait(t *testing.T) {
	operations := map[string]func(context.Context, *allreduce.Group, []int) error{
		"collective": func(ctx context.Context, g *allreduce.Group, x []int) error { return checkSum(ctx, g, x, 1) },
		"receive":    receiveFromLast,
	}
	for transportName, launch := range sampleLaunchers(t, localLaunchers()) {
		for name, op := range operations {
			t.Run(transportName+"/"+name, func(t *testing.T) {
				leak.Check(t)
				checkLocalCallsDoNotWait(t, launch, op)
			})
		}
	}
}

func checkLocalCallsDoNotWait(t *testing.T, launch launcher, op func(context.Context, *allreduce.Group, []int) error) {
	// A subgroup has no connections yet, so the operation is connecting in the first round.
	rounds := []chan struct{}{make(chan struct{}), make(chan struct{})}

	requireNoErrors(t, launch(t, 3, allreduce.Config{}, func(ctx context.Context, world *allreduce.Group) error {
		g, err := world.Split(ctx, 0, world.Rank())
		if err != nil {
			return err
		}
		defer g.Close()

		x := make([]int, localLen)
		for _, resumed := range rounds {
			registration, err := allreduce.RegisterSlice(g, x)
			if err != nil {
				return err
			}
			run := func() error { return op(ctx, g, x) }

			if g.Rank() == 0 {
				calls := func() {
					runLocalCalls(t, g)
					assert.NoError(t, registration.Close())
				}
				err = whileBlocked(ctx, g, run, calls, func() { close(resumed) })
			} else {
				awaitClosed(ctx, resumed)
				err = errors.Join(run(), registration.Close())
			}
			if err != nil {
				return err
			}
		}
		return g.Barrier(ctx)
	}))
}

func awaitClosed(ctx context.Context, c <-chan struct{}) {
	select {
	case <-c:
	case <-ctx.Done():
	}
}

// TestFreeDuringBlockingCollective checks that Free neither waits for the collective nor takes its buffer.
func TestFreeDuringBlockingCollective(t *testing.T) {
	for name, launch := range sampleLaunchers(t, localLaunchers()) {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			resumed := make(chan struct{})
			requireNoErrors(t, launch(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
				x, err := allreduce.Alloc[int](g, 10)
				if err != nil {
					return err
				}
				run := func() error { return checkSum(ctx, g, x, 1) }

				if g.Rank() == 0 {
					free := func() { assert.ErrorContains(t, allreduce.Free(g, x), "in use by allreduce") }
					err = whileBlocked(ctx, g, run, free, func() { close(resumed) })
				} else {
					awaitClosed(ctx, resumed)
					err = run()
				}
				return errors.Join(err, allreduce.Free(g, x))
			}))
		})
	}
}

// TestLocalCallsFromOperator makes the local calls while a collective of the group runs the caller.
func TestLocalCallsFromOperator(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 2, using(inprocDriver()), func(ctx context.Context, g *allreduce.Group) error {
		op := reduce.Func("local calls", true, func(in, inout []float32) {
			for name, call := range localCalls(g) {
				assert.NoError(t, call(), name)
			}
		})
		return allreduce.AllReduce(ctx, g, make([]float32, 10), op)
	}))
}

// TestLocalCallsDuringTraffic makes the local calls, and registers and deregisters a buffer, while
// collectives and messages keep using that buffer.
func TestLocalCallsDuringTraffic(t *testing.T) {
	for name, launch := range sampleLaunchers(t, localLaunchers()) {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			requireNoErrors(t, launch(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
				x := make([]int, localLen)
				result := make(chan error, 1)
				go func() { result <- runTraffic(ctx, g, x) }()

				for len(result) == 0 {
					registration, err := allreduce.RegisterSlice(g, x)
					if !assert.NoError(t, err) {
						break
					}
					runLocalCalls(t, g)
					assert.NoError(t, registration.Close())
				}
				if err := <-result; err != nil {
					return err
				}
				return g.Barrier(ctx) // no rank leaves while another still makes local calls
			}))
		})
	}
}

func runTraffic(ctx context.Context, g *allreduce.Group, x []int) error {
	for salt := range 5 {
		for _, n := range []int{10, 10, len(x)} { // the second call reuses the binding of the first
			if err := checkSum(ctx, g, x[:n], salt); err != nil {
				return err
			}
		}
		if err := receiveFromLast(ctx, g, x); err != nil {
			return err
		}
	}
	return nil
}
