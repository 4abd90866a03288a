package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/reducetest"
	"github.com/ringo-ccl/ringo/internal/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// runOnHosts runs f on every rank of a group whose ranks are spread over hosts: those
// of one host share memory, and all have TCP or, if base says so, another driver.
func runOnHosts(t *testing.T, sizes []int, base allreduce.Config, f func(ctx context.Context, g *allreduce.Group) error) []error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()
	meet := rendezvous.NewMemory()
	ranks := 0
	for _, n := range sizes {
		ranks += n
	}
	errs := make([]error, ranks)
	var wg sync.WaitGroup
	rank := 0
	for _, n := range sizes {
		memory := inproc.NewNetwork(inproc.Config{})
		for range n {
			me := rank
			wg.Go(func() {
				c := base
				c.Rank, c.WorldSize, c.Store, c.Logger = me, ranks, meet.Client(), slog.New(slog.DiscardHandler)
				if c.Drivers == nil {
					c.Drivers = []transport.Driver{tcp.New(tcp.Config{Listen: "127.0.0.1"})}
				}
				c.Drivers = append([]transport.Driver{memory}, c.Drivers...)
				defer c.Store.Close()
				g, err := allreduce.Join(ctx, c)
				if err != nil {
					errs[me] = err
					return
				}
				errs[me] = errors.Join(f(ctx, g), g.Close())
			})
			rank++
		}
	}
	wg.Wait()
	return errs
}

// TestMultipleHosts: several ranks on several hosts, uneven ones included, in memory of
// the group and of the caller: every collective is right, and AllReduce has the
// bits of a loop in rank order.
func TestMultipleHosts(t *testing.T) {
	leak.Check(t)
	for _, sizes := range [][]int{{2, 1}, {1, 3}, {2, 2}, {3, 2, 1}} {
		for _, algorithm := range []string{"auto", "hierarchical-ordered", "hierarchical"} {
			t.Run(fmt.Sprintf("%v/%s", sizes, algorithm), func(t *testing.T) {
				c := allreduce.Config{Tuning: allreduce.Tuning{Algorithm: "allreduce:" + algorithm}}
				exact := algorithm != "hierarchical"
				if exact {
					c.ReductionOrder = allreduce.RankOrder
				}
				requireNoErrors(t, runOnHosts(t, sizes, c, func(ctx context.Context, g *allreduce.Group) error {
					if info := g.Info(); info.Transport != "inproc+tcp" || !strings.Contains(info.Reason, "hosts") {
						return fmt.Errorf("%+v", info)
					}
					if err := checkBasicCollectives(ctx, g); err != nil {
						return err
					}
					return checkLargeSums(ctx, g, exact)
				}))
			})
		}
	}
}

func checkLargeSums(ctx context.Context, g *allreduce.Group, exact bool) error {
	sizes := []int{1, 1000, 300_000, 5_000_000} // the last is more than one segment
	if testing.Short() && (testenv.Race || g.Size() > 3) {
		sizes = sizes[:3]
	}
	for _, n := range sizes {
		want := reducetest.SumOfNoise(g.Size(), n)
		shared, err := allreduce.Alloc[float32](g, n)
		if err != nil {
			return err
		}
		for _, x := range [][]float32{make([]float32, n), shared} {
			copy(x, reducetest.Noise(g.Rank(), n))
			if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
				return err
			}
			if exact && !reducetest.SameBits(x, want) {
				return fmt.Errorf("%d elements: the sum is not that of a loop in rank order", n)
			}
		}
		if err := allreduce.Free(g, shared); err != nil {
			return err
		}
	}
	return nil
}

// TestTimeoutOnHosts: when a collective's time is up, ranks that wait on shared memory return like
// those that wait for messages.
func TestTimeoutOnHosts(t *testing.T) {
	leak.Check(t)
	var others sync.WaitGroup
	others.Add(3)
	for rank, err := range runOnHosts(t, []int{2, 2}, allreduce.Config{OpTimeout: 300 * time.Millisecond}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 { // has something else to do
			others.Wait()
			return nil
		}
		defer others.Done()
		return allreduce.AllReduce(ctx, g, make([]float32, 1000), reduce.Sum)
	}) {
		if rank != 1 && !strings.Contains(fmt.Sprint(err), "not entered by rank 1;") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}

// TestDefaultDriversInProcess: ranks of one process use its memory, without being told.
func TestDefaultDriversInProcess(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 3, allreduce.Config{Drivers: allreduce.DefaultDrivers()}, func(ctx context.Context, g *allreduce.Group) error {
		if i := g.Info(); i.Transport != "inproc" || i.Reason != "all 3 ranks are in one process" {
			return fmt.Errorf("%s, because %s", i.Transport, i.Reason)
		}
		return allreduce.AllReduce(ctx, g, make([]float32, 100_000), reduce.Sum)
	}))
}
