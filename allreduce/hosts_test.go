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

// hostConfigs returns the configurations of ranks on emulated hosts, with rank r on host hostOf[r].
// The ranks of a host share memory. Between hosts they use c.Drivers, or TCP by default.
func hostConfigs(hostOf []int, c allreduce.Config) (configs []allreduce.Config) {
	network, memory := c.Drivers, map[int]transport.Driver{}
	if network == nil {
		network = []transport.Driver{drivers()["tcp"]()}
	}
	for _, host := range hostOf {
		if memory[host] == nil {
			memory[host] = drivers()["inproc"]()
		}
		c.Drivers = append([]transport.Driver{memory[host]}, network...)
		configs = append(configs, c)
	}
	return configs
}

// runOnHosts is runRanks with sizes[h] consecutive ranks on emulated host h.
func runOnHosts(t *testing.T, sizes []int, c allreduce.Config, f rankFunc) []error {
	t.Helper()
	var hostOf []int
	for host, n := range sizes {
		hostOf = append(hostOf, slices.Repeat([]int{host}, n)...)
	}
	return runRanks(t, hostConfigs(hostOf, c), f)
}

// TestMultipleHosts checks the hierarchical algorithms on even and uneven hosts.
func TestMultipleHosts(t *testing.T) {
	leak.Check(t)
	for _, sizes := range sample(testenv.Rand(t), 2, [][]int{{2, 1}, {1, 3}, {2, 2}, {3, 2, 1}}...) {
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

// checkLargeSums runs AllReduce on ordinary and shared memory. If exact is set, the result must
// match a serial loop.
func checkLargeSums(ctx context.Context, g *allreduce.Group, exact bool) error {
	sizes := []int{1, 1000, 300_000, 5_000_000} // the last one spans two segments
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
				return fmt.Errorf("%d elements: the sum differs from a serial loop", n)
			}
		}
		if err := allreduce.Free(g, shared); err != nil {
			return err
		}
	}
	return nil
}

// TestTimeoutOnHosts checks that a timeout reaches ranks that wait on shared memory as well as
// ranks that wait for messages.
func TestTimeoutOnHosts(t *testing.T) {
	leak.Check(t)
	var others sync.WaitGroup
	others.Add(3)
	for rank, err := range runOnHosts(t, []int{2, 2}, allreduce.Config{OpTimeout: 300 * time.Millisecond}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 { // the straggler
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

// TestDefaultDriversInProcess checks that ranks in one process select the in-process transport.
func TestDefaultDriversInProcess(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 3, allreduce.Config{Drivers: allreduce.DefaultDrivers()}, func(ctx context.Context, g *allreduce.Group) error {
		if i := g.Info(); i.Transport != "inproc" || i.Reason != "all 3 ranks are in one process" {
			return fmt.Errorf("unexpected transport %s (%s)", i.Transport, i.Reason)
		}
		return allreduce.AllReduce(ctx, g, make([]float32, 100_000), reduce.Sum)
	}))
}
