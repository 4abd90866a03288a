package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"text/tabwriter"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/links"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// tuneCluster measures the links between the hosts of a launched job. On rank 0 it adds the results
// to p and prints a summary; p is nil on the other ranks.
func tuneCluster(ctx context.Context, p *calibration.Profile, log io.Writer) (err error) {
	o := defaults()
	join := func(name, algorithm string) *allreduce.Group {
		if err != nil {
			return nil
		}
		var g *allreduce.Group
		// network transports only
		g, err = allreduce.Join(ctx, allreduce.Config{Name: name, Tuning: allreduce.Tuning{Algorithm: "allreduce:" + algorithm},
			Drivers: []transport.Driver{o.verbs(tcp.Config{}), tcp.New(tcp.Config{})}})
		return g
	}
	pairs, auto := join("pairs", tuner.Flat), join("auto", tuner.Auto)
	defer func() {
		for _, g := range []*allreduce.Group{pairs, auto} {
			if g != nil {
				err = errors.Join(err, g.Close())
			}
		}
	}()
	if err != nil {
		return err
	}
	r, err := links.Measure(ctx, pairs, auto)
	if err != nil || p == nil {
		return err
	}
	nic := r.Topology.Levels()[1]
	p.Network.MessageNS = min(p.Network.MessageNS, int64(nic.LatencyUS*1000)/4)
	p.Network.LatencyNS = max(int64(nic.LatencyUS*1000)-2*p.Network.MessageNS, 1)
	p.Network.PSPerByte = min(max(int64(1000/nic.GBPerS), 1), maxPSPerByte)
	p.Topology, p.Overlap = r.Topology, r.Overlap
	if err := p.Validate(); err != nil {
		return err
	}
	return printCluster(r, log)
}

// maxPSPerByte is the highest cost that a profile accepts, equivalent to 10 MB/s.
const maxPSPerByte = 1e5

func printCluster(r *links.Report, log io.Writer) error {
	w := tabwriter.NewWriter(log, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "\nlevel\tlatency\tbandwidth\t")
	for i, l := range r.Topology.Levels() {
		note := "per shared uplink"
		switch {
		case l.Assumed:
			note = "assumed (no link to measure)"
		case i == 0:
			note = "per connection"
		case i == 1:
			note = "per NIC"
		}
		fmt.Fprintf(w, "%s\t%.0f µs\t%.4g GB/s\t%s\n", l.Name, l.LatencyUS, l.GBPerS, note)
	}
	if r.Inferred {
		fmt.Fprintln(w, "\nRacks inferred from bandwidth (host locations are unknown):")
		for _, n := range r.Topology.Nodes() {
			fmt.Fprintf(w, "%s\t%s\t\t\n", n.Location, n.Name)
		}
	}
	fmt.Fprintln(w, "\nAllReduce\tpredicted\tmeasured\tdifference")
	for _, p := range r.Predictions {
		fmt.Fprintf(w, "%s\t%v\t%v\t%+.0f %%\n",
			bench.FormatSize(p.Bytes), seconds(p.Predicted), seconds(p.Measured), 100*(p.Predicted/p.Measured-1))
	}
	fmt.Fprintf(w, "\nCommunication/computation overlap: %.0f %%\n", 100*r.Overlap)
	for _, s := range r.Slow {
		fmt.Fprintln(w, "SLOW: "+s)
	}
	switch all := len(r.Topology.Nodes()); {
	case r.Compared < all:
		fmt.Fprintf(w, "%d of %d hosts are alone in their racks and were not checked for slow links.\n", all-r.Compared, all)
	case len(r.Slow) == 0:
		fmt.Fprintln(w, "No slow hosts or links found.")
	}
	return w.Flush()
}

func seconds(s float64) time.Duration {
	d := time.Duration(s * 1e9)
	return d.Round(max(d/1000, 1))
}
