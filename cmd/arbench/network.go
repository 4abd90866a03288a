package main

import (
	"context"
	"log/slog"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/counters"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/verbs"
)

// networkMonitor tracks the error counters of the transport that this rank uses.
type networkMonitor struct {
	group  *allreduce.Group
	ports  []topo.Port              // empty unless the group uses RDMA
	read   func() counters.Snapshot // returns the current values
	before counters.Snapshot        // the values at the start of the run
}

// watchNetwork takes the initial counter snapshot. devices is the value of --rdma.
func watchNetwork(g *allreduce.Group, devices []string) *networkMonitor {
	info := g.Info()
	hosts := slices.Compact(slices.Sorted(slices.Values(info.Hosts)))

	n := &networkMonitor{group: g}
	switch {
	case strings.Contains(info.Transport, verbs.Name):
		var err error
		n.ports, err = rdmaPorts(devices)
		if err != nil {
			slog.Warn("cannot read RDMA counters", "error", err)
		}
		n.read = func() counters.Snapshot { return counters.RDMA(n.ports) }
	case strings.Contains(info.Transport, "tcp") && len(hosts) > 1: // loopback is lossless
		n.read = counters.TCP
	default:
		n.read = func() counters.Snapshot { return nil }
	}
	n.before = n.read()
	return n
}

// rdmaPorts returns the ports that the ranks of this host divide among themselves.
func rdmaPorts(devices []string) ([]topo.Port, error) {
	topology, err := topo.Discover(topo.Settings{Devices: devices})
	if err != nil {
		return nil, err
	}
	return topology.Rails()
}

// deltas returns the counters that increased since watchNetwork. After a successful run it is a
// collective call that gathers all hosts' counters on rank 0. If runErr is non-nil or ctx is
// canceled, it returns only the local counters.
func (n *networkMonitor) deltas(ctx context.Context, runErr error) []bench.NetworkCounter {
	local := n.read().Since(n.before)
	for i := range local {
		counter := &local[i]
		counter.Host = n.group.Info().Hosts[n.group.Rank()]
		for _, port := range n.ports {
			if port.String() == counter.Device {
				counter.Interface = counters.Interface(port)
			}
		}
	}
	if runErr != nil || ctx.Err() != nil {
		return local
	}

	all, err := bench.GatherNetwork(ctx, bench.FromGroup(n.group), local)
	if err != nil {
		slog.Warn("cannot gather network counters from other hosts", "error", err)
	}
	return all
}
