package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/reducetest"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// TestDefaultDriversInProcess checks that ranks in one process select the in-process transport.
func TestDefaultDriversInProcess(t *testing.T) {
	leak.Check(t)
	cfg := allreduce.Config{Drivers: allreduce.DefaultDrivers()}
	requireNoErrors(t, runGroup(t, 3, cfg, func(ctx context.Context, g *allreduce.Group) error {
		if i := g.Info(); i.Transport != "inproc" || i.Reason != "all 3 ranks are in one process" {
			return fmt.Errorf("unexpected transport %s (%s)", i.Transport, i.Reason)
		}
		return allreduce.AllReduce(ctx, g, make([]float32, 100_000), reduce.Sum)
	}))
}

// TestTransportOrder checks that ranks with different preferences agree on a transport.
func TestTransportOrder(t *testing.T) {
	leak.Check(t)
	n, s := inproc.NewNetwork(inproc.Config{}), tcp.New(tcp.Config{Listen: "127.0.0.1"})
	requireNoErrors(t, joinAll(t, using(s, n), using(n, s)))
}

func TestNoTransportInCommon(t *testing.T) {
	leak.Check(t)
	n, s := inproc.NewNetwork(inproc.Config{}), tcp.New(tcp.Config{Listen: "127.0.0.1"})
	for rank, err := range joinAll(t, using(s), using(n)) {
		if !errors.Is(err, allreduce.ErrConfigMismatch) || !strings.Contains(err.Error(), "tcp: unavailable on rank 1") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}

// TestConnectFallback checks that if a transport cannot connect all ranks, they all fall back to
// the next one and report the cause.
func TestConnectFallback(t *testing.T) {
	leak.Check(t)
	const short = 200 * time.Millisecond
	lossy := faultyDriver{drop: func(int, int) bool { return true }}
	unroutable := faultyDriver{dial: func(rank, peer int) error { // ranks 0 and 2 are not ring neighbors
		if rank == 0 && peer == 2 {
			return errors.New("no route")
		}
		return nil
	}}
	smallMTU := faultyDriver{drop: func(rank, bytes int) bool { return rank == 1 && bytes > 1500 }}
	for name, c := range map[string]struct {
		drivers     []transport.Driver
		peerTimeout time.Duration // short if the test waits for it
		want        string
		reason      []string
	}{
		"no fault": {withFaults(faultyDriver{}), time.Minute, "faulty0", nil},
		"all messages lost": {withFaults(lossy), short, "tcp",
			[]string{"faulty0: rank ", "timed out after 300ms: no response from rank"}},
		"two fallbacks": {withFaults(lossy, lossy), short, "tcp", []string{"faulty0: rank ", "faulty1: rank "}},
		"one pair unreachable": {withFaults(unroutable), time.Minute, "tcp",
			[]string{"faulty0: rank 0 ", "connect to rank 2 ", "no route"}},
		"large messages lost": {withFaults(smallMTU), short, "tcp", []string{"no response from rank"}},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := allreduce.Config{Drivers: c.drivers, PeerTimeout: c.peerTimeout}
			requireNoErrors(t, runGroup(t, 4, cfg, func(ctx context.Context, g *allreduce.Group) error {
				i := g.Info()
				for _, reason := range c.reason {
					if !strings.Contains(i.Reason, reason) {
						return fmt.Errorf("reason %q does not contain %q", i.Reason, reason)
					}
				}
				if i.Transport != c.want {
					return fmt.Errorf("unexpected transport %s (%s)", i.Transport, i.Reason)
				}
				return allreduce.AllReduce(ctx, g, reducetest.Noise(g.Rank(), 100_000), reduce.Sum)
			}))
		})
	}
}
