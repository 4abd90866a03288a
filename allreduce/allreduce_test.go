package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/reducetest"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/shm"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// drivers returns a constructor for each transport that needs no special hardware.
func drivers() map[string]func() transport.Driver {
	return map[string]func() transport.Driver{
		"tcp":    func() transport.Driver { return tcp.New(tcp.Config{Listen: "127.0.0.1"}) },
		"shm":    func() transport.Driver { return shm.New(shm.Config{}) },
		"inproc": func() transport.Driver { return inproc.NewNetwork(inproc.Config{}) },
	}
}

// discard suppresses log output.
var discard = slog.New(slog.DiscardHandler)

// using returns a configuration that allows only the given drivers.
func using(list ...transport.Driver) allreduce.Config { return allreduce.Config{Drivers: list} }

// inRankOrder returns c with RankOrder, for tests that compare results with a serial loop.
func inRankOrder(c allreduce.Config) allreduce.Config {
	c.ReductionOrder = allreduce.RankOrder
	return c
}

// withAlgorithm returns c with the given Tuning.Algorithm.
func withAlgorithm(c allreduce.Config, algorithm string) allreduce.Config {
	c.Tuning.Algorithm = algorithm
	return c
}

// These values of Tuning.Algorithm select an algorithm for every collective that it implements.
const (
	ringWherePossible  = "allreduce:ring,reduce:ring,reducescatter:ring,allgather:ring"
	chainWherePossible = "allreduce:chain,reduce:chain,reducescatter:chain,scan:chain"
)

// runRanks forms a group with one rank per configuration. Each rank runs f on its own goroutine and
// closes the group. runRanks returns the errors by rank.
func runRanks(t testing.TB, configs []allreduce.Config, f rankFunc) []error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	store := rendezvous.NewMemory()
	errs := make([]error, len(configs))
	var wg sync.WaitGroup
	for rank, c := range configs {
		wg.Go(func() {
			c.Rank, c.WorldSize, c.Store, c.Logger = rank, len(configs), store.Client(), cmp.Or(c.Logger, discard)
			defer c.Store.Close()
			g, err := allreduce.Join(ctx, c)
			if err != nil {
				errs[rank] = err
				return
			}
			errs[rank] = f(ctx, g)
			if err := g.Close(); errs[rank] == nil && !errors.Is(err, allreduce.ErrClosed) { // f may close g
				errs[rank] = err
			}
		})
	}
	wg.Wait()
	return errs
}

// runGroup is runRanks with the same configuration on all ranks. The default transport is TCP.
func runGroup(t testing.TB, ranks int, c allreduce.Config, f rankFunc) []error {
	t.Helper()
	if c.Drivers == nil {
		c.Drivers = []transport.Driver{drivers()["tcp"]()}
	}
	return runRanks(t, slices.Repeat([]allreduce.Config{c}, ranks), f)
}

// requireNoErrors stops the test if any rank failed.
func requireNoErrors(t *testing.T, errs []error) {
	t.Helper()
	for rank, err := range errs {
		assert.NoError(t, err, "rank %d", rank)
	}
	if t.Failed() {
		t.FailNow()
	}
}

// TestRankOrderIgnoresTransportAndTuning checks that RankOrder always gives the result of a serial
// loop, on data whose sum depends on the order.
func TestRankOrderIgnoresTransportAndTuning(t *testing.T) {
	leak.Check(t)
	const n = 30011
	for _, ranks := range []int{2, 3, 5} {
		want := reducetest.SumOfNoise(ranks, n)
		for name, driver := range drivers() {
			for _, tuning := range []allreduce.Tuning{{}, {SubChunk: 1000, Depth: 1}, {SubChunk: 64 << 10, Depth: 2, Conns: 3}} {
				c := inRankOrder(using(driver()))
				c.Tuning = tuning
				results := make([][]float32, ranks)
				requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
					for range 2 {
						x := reducetest.Noise(g.Rank(), n)
						if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
							return err
						}
						results[g.Rank()] = x
					}
					return nil
				}))
				for rank, x := range results {
					if !reducetest.SameBits(x, want) {
						t.Fatalf("P=%d %s %+v: wrong sum on rank %d", ranks, name, tuning, rank)
					}
				}
			}
		}
	}
}

func TestCollectives(t *testing.T) {
	leak.Check(t)
	for name, driver := range drivers() {
		for _, ranks := range []int{1, 2, 3, 4} {
			t.Run(fmt.Sprintf("%s/P=%d", name, ranks), func(t *testing.T) {
				requireNoErrors(t, runGroup(t, ranks, using(driver()), checkBasicCollectives))
			})
		}
	}
}

// checkBasicCollectives verifies AllReduce, AllGather and ReduceScatter on small integer buffers.
func checkBasicCollectives(ctx context.Context, g *allreduce.Group) error {
	p, r := int64(g.Size()), int64(g.Rank())
	for _, n := range []int{0, 1, 5, 1000} {
		src, dst := make([]int64, n), make([]int64, n)
		for i := range src {
			src[i] = r + int64(i)
		}
		if err := allreduce.AllReduceTo(ctx, g, dst, src, reduce.Sum); err != nil {
			return err
		}
		for i := range dst {
			if want := p*(p-1)/2 + p*int64(i); dst[i] != want || src[i] != r+int64(i) {
				return fmt.Errorf("allreduce of %d: element %d is %d, want %d", n, i, dst[i], want)
			}
		}
		all := make([]int64, n*g.Size())
		if err := allreduce.AllGather(ctx, g, all, src); err != nil {
			return err
		}
		for i := range all {
			if want := int64(i/n) + int64(i%n); all[i] != want {
				return fmt.Errorf("allgather of %d: element %d is %d, want %d", n, i, all[i], want)
			}
		}
		if err := allreduce.ReduceScatter(ctx, g, dst, all, reduce.Max); err != nil {
			return err
		}
		for i := range dst {
			if want := r + int64(i); dst[i] != want {
				return fmt.Errorf("reducescatter of %d: element %d is %d, want %d", n, i, dst[i], want)
			}
		}
		own := all[int(r)*n:][:n]
		if err := allreduce.ReduceScatter(ctx, g, own, all, reduce.Sum); err != nil {
			return err
		}
		if err := allreduce.AllGather(ctx, g, all, own); err != nil {
			return err
		}
		for i := range all {
			if want := p * (int64(i/n) + int64(i%n)); all[i] != want {
				return fmt.Errorf("in place, %d: element %d is %d, want %d", n, i, all[i], want)
			}
		}
		if err := g.Barrier(ctx); err != nil {
			return err
		}
	}
	return nil
}

// TestBarrierWaits checks that no rank leaves a barrier before all have entered it.
func TestBarrierWaits(t *testing.T) {
	leak.Check(t)
	var mu sync.Mutex
	entered := 0
	requireNoErrors(t, runGroup(t, 4, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		for round := 1; round <= 20; round++ {
			mu.Lock()
			entered++
			mu.Unlock()
			if err := g.Barrier(ctx); err != nil {
				return err
			}
			mu.Lock()
			n := entered
			mu.Unlock()
			if n < 4*round {
				return fmt.Errorf("left barrier %d after only %d entries", round, n)
			}
		}
		return nil
	}))
}

func TestStart(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		var started []*allreduce.Work
		var xs [][]float64
		for i := range 5 {
			x := []float64{float64(i), 1}
			p, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum))
			if err != nil {
				return err
			}
			started, xs = append(started, p), append(xs, x)
		}
		if err := g.Barrier(ctx); err != nil { // queued behind the started requests
			return err
		}
		for i, p := range started {
			if err := p.Wait(ctx); err != nil {
				return err
			}
			if want := []float64{float64(3 * i), 3}; !slices.Equal(xs[i], want) {
				return fmt.Errorf("operation %d: got %v, want %v", i, xs[i], want)
			}
		}
		return nil
	}))
}

// TestMismatchMessages checks that the error on every rank describes the calls and their
// difference.
func TestMismatchMessages(t *testing.T) {
	allReduce := func(n int, op reduce.Op) rankFunc {
		return func(ctx context.Context, g *allreduce.Group) error {
			return allreduce.AllReduce(ctx, g, make([]float32, n), op)
		}
	}
	named := func(name string, commutes bool) reduce.Op {
		return reduce.Func(name, commutes, func(in, inout []float32) {})
	}
	broadcastFrom := func(root int) rankFunc {
		return func(ctx context.Context, g *allreduce.Group) error {
			return errors.Join(allreduce.Broadcast(ctx, g, make([]float32, 1000), root), g.Barrier(ctx))
		}
	}
	for _, c := range []struct {
		name                     string
		all, other               rankFunc
		wantCall, wantDifference string
	}{
		{"count", allReduce(1000, reduce.Sum), allReduce(1001, reduce.Sum), "of 1001 float32", "they differ in the count"},
		{"count 0", allReduce(1000, reduce.Sum), allReduce(0, reduce.Sum), "of 0 float32", "they differ in the count"},
		{"large", allReduce(1<<20, reduce.Sum), allReduce(1<<20+1, reduce.Sum), "of 1048577 float32", "they differ in the count"},
		{"small and large", allReduce(1000, reduce.Sum), allReduce(1<<20, reduce.Sum), "of 1048576 float32", "they differ in the count"},
		{"large and small", allReduce(1<<20, reduce.Sum), allReduce(1000, reduce.Sum), "of 1000 float32", "they differ in the count"},
		{"operator", allReduce(1000, reduce.Sum), allReduce(1000, reduce.Max), "with max", "they differ in the operator"},
		{"type", allReduce(1000, reduce.Sum), func(ctx context.Context, g *allreduce.Group) error {
			return allreduce.AllReduce(ctx, g, make([]int32, 1000), reduce.Sum)
		}, "of 1000 int32", "they differ in the type"},
		{"long operator", allReduce(1000, named("the larger of both by its magnitude", true)), allReduce(1000, named("the larger of both by its sign", true)), "with the larger ~", "they differ in the operator"},
		{"commutativity", allReduce(1000, named("f", true)), allReduce(1000, named("f", false)), "with f (which does not commute)", "they differ in whether the operator commutes"},
		{"root", broadcastFrom(0), broadcastFrom(1), "of 1000 float32 with root 1", "they differ in the root"},
		{"order", allReduce(1, reduce.Max), func(ctx context.Context, g *allreduce.Group) error { return g.Barrier(ctx) }, "barrier #1", "they differ in the collective"},
	} {
		for name, driver := range drivers() {
			// TestArgumentMismatch covers this, without checking the text
			if c.name == "root" && name == "tcp" {
				continue
			}
			t.Run(c.name+"/"+name, func(t *testing.T) {
				leak.Check(t)
				errs := runGroup(t, 4, allreduce.Config{Drivers: []transport.Driver{driver()}}, func(ctx context.Context, g *allreduce.Group) error {
					call := c.all
					if g.Rank() == 2 {
						call = c.other
					}
					err := call(ctx, g)
					if again := g.Barrier(ctx); !errors.Is(again, allreduce.ErrAborted) {
						return fmt.Errorf("Barrier after the mismatch: got %v, want ErrAborted", again)
					}
					return err
				})
				for rank, err := range errs {
					if !errors.Is(err, allreduce.ErrMismatch) || !strings.Contains(err.Error(), c.wantCall) ||
						!strings.Contains(err.Error(), "rank 2 called") || !strings.Contains(err.Error(), c.wantDifference) {
						t.Errorf("rank %d: %v", rank, err)
					}
				}
			})
		}
	}
}

// TestInvalidArguments checks that invalid calls return ErrInvalid and leave the group usable.
func TestInvalidArguments(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]float32, 10)
		for range 2 { // a rejected call must not be cached
			if err := allreduce.AllReduce(ctx, g, x, reduce.And); !errors.Is(err, allreduce.ErrInvalid) {
				return fmt.Errorf("And of float32: got %v, want ErrInvalid", err)
			}
		}
		for name, err := range map[string]error{
			"lengths":       allreduce.AllReduceTo(ctx, g, x, x[:5], reduce.Sum),
			"overlap":       allreduce.AllReduceTo(ctx, g, x[1:], x[:9], reduce.Sum),
			"blocks":        allreduce.ReduceScatter(ctx, g, x, x, reduce.Sum),
			"wrong block":   allreduce.ReduceScatter(ctx, g, x[(1-g.Rank())*5:][:5], x, reduce.Sum),
			"no operator":   allreduce.AllReduce(ctx, g, x, reduce.Op{}),
			"operator type": allreduce.AllReduce(ctx, g, x, reduce.Func("f", true, func(in, inout []int8) {})),
		} {
			if !errors.Is(err, allreduce.ErrInvalid) {
				return fmt.Errorf("%s: %v", name, err)
			}
		}
		return g.Barrier(ctx)
	}))
}

func TestAbort(t *testing.T) {
	leak.Check(t)
	errs := runGroup(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 {
			g.Abort(errors.New("disk full"))
			return g.Barrier(ctx)
		}
		return allreduce.AllReduce(ctx, g, make([]float32, 100), reduce.Sum)
	})
	for rank, err := range errs {
		if !errors.Is(err, allreduce.ErrAborted) || !strings.Contains(err.Error(), "disk full") || !strings.Contains(err.Error(), "rank 1") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}
