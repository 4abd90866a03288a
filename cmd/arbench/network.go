package main

import (
	"context"
	"log/slog"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/counters"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/verbs"
)

// networkMonitor tracks the error counters of the transport that this rank uses.
type networkMonitor struct {
	group  *allreduce.Group
	ports  []verbs.Port
	read   func() counters.Snapshot
	before counters.Snapshot
}

// watchNetwork takes the initial counter snapshot. drivers are the drivers that g was joined with.
func watchNetwork(g *allreduce.Group, drivers []transport.Driver) *networkMonitor {
	n := &networkMonitor{group: g, read: func() counters.Snapshot { return nil }}
	i := g.Info()
	switch hosts := slices.Compact(slices.Sorted(slices.Values(i.Hosts))); {
	case strings.Contains(i.Transport, verbs.Name):
		for _, d := range drivers {
			if d, ok := d.(*verbs.Driver); ok {
				n.ports = d.Ports()
			}
		}
		n.read = func() counters.Snapshot { return counters.RDMA(n.ports) }
	case strings.Contains(i.Transport, "tcp") && len(hosts) > 1: // loopback is lossless
		n.read = counters.TCP
	}
	n.before = n.read()
	return n
}

// deltas returns the counters that increased since watchNetwork. After a successful run it is a
// collective call that gathers all hosts' counters on rank 0. If err is non-nil or ctx is canceled,
// it returns only the local counters.
func (n *networkMonitor) deltas(ctx context.Context, err error) []bench.NetworkCounter {
	local := n.read().Since(n.before)
	for i, c := range local {
		local[i].Host = n.group.Info().Hosts[n.group.Rank()]
		for _, p := range n.ports {
			if p.String() == c.Device {
				local[i].Interface = counters.Interface(p)
			}
		}
	}
	if err != nil || ctx.Err() != nil {
		return local
	}
	all, err := bench.GatherNetwork(ctx, bench.FromGroup(n.group), local)
	if err != nil {
		slog.Warn("cannot gather network counters from other hosts", "error", err)
	}
	return all
}
