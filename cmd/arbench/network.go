package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/counters"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/verbs"
)

// networkMonitor watches the counters of what carries this rank's messages.
type networkMonitor struct {
	group  *allreduce.Group
	ports  []verbs.Port
	read   func() counters.Snapshot
	before counters.Snapshot
}

// watchNetwork begins to watch. Drivers are those with which g joined.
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
	case strings.Contains(i.Transport, "tcp") && len(hosts) > 1: // within a host nothing is lost
		n.read = counters.TCP
	}
	n.before = n.read()
	return n
}

// deltas returns what all hosts have counted since, if the run ended well, and what this one has, if
// it ended with err or by a signal. All ranks whose run ended well call it.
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
		slog.Warn("the network counters of other hosts are missing", "error", err)
	}
	return all
}

// printErrorCounters lists all that the drivers of ports have counted, the worst first.
func printErrorCounters(out io.Writer, ports []verbs.Port) error {
	nonzero := counters.RDMA(ports).Since(nil)
	if len(nonzero) == 0 {
		return nil
	}
	fmt.Fprintln(out, "\ntrouble on the network since the ports' drivers were loaded:")
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	for _, c := range nonzero {
		fmt.Fprintf(w, "%s\t%d\t%s (%s)\n", c.Device, c.Count, c.Meaning, c.Name)
	}
	return w.Flush()
}
