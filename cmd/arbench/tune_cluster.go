package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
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
	// The locations in an earlier profile would pass for labels, and the file may be the one to create.
	if err := os.Unsetenv("RINGO_PROFILE"); err != nil {
		return err
	}

	var groups []*allreduce.Group
	defer func() {
		for _, g := range groups {
			closeErr := g.Close()
			err = cmp.Or(err, closeErr) // Close repeats the error of an aborted group
		}
	}()

	pairs, err := joinOverNetwork(ctx, "pairs", allreduce.Tuning{Algorithm: "allreduce:" + tuner.Flat})
	if err != nil {
		return err
	}
	groups = append(groups, pairs)

	report, err := links.Survey(ctx, pairs)
	if err != nil {
		return err
	}
	if p != nil {
		addClusterCosts(p, report)
	}

	tuned, err := joinWithProfile(ctx, p)
	if err != nil {
		return err
	}
	groups = append(groups, tuned)

	if err := report.MeasureAllReduce(ctx, tuned); err != nil {
		return err
	}
	if p == nil {
		return nil
	}

	p.Overlap = report.Overlap
	if err := p.Validate(); err != nil {
		return err
	}
	return printCluster(report, log)
}

// joinWithProfile joins a group that orders its ring and selects its algorithms as a job with the profile p
// will. p is nil except on rank 0.
func joinWithProfile(ctx context.Context, p *calibration.Profile) (*allreduce.Group, error) {
	tuning := allreduce.Tuning{Algorithm: tuner.Auto}
	if p != nil {
		dir, err := os.MkdirTemp("", "arbench")
		if err != nil {
			return nil, err
		}
		defer os.RemoveAll(dir)

		tuning.Profile = filepath.Join(dir, "profile.json")
		if err := saveProfile(p, tuning.Profile, io.Discard); err != nil {
			return nil, err
		}
	}
	return joinOverNetwork(ctx, "tuned", tuning)
}

// joinOverNetwork joins the named group. It does not use shared memory, even within a host.
func joinOverNetwork(ctx context.Context, name string, tuning allreduce.Tuning) (*allreduce.Group, error) {
	return allreduce.Join(ctx, allreduce.Config{
		Name:    name,
		Tuning:  tuning,
		Drivers: []transport.Driver{defaults().verbs(tcp.Config{}), tcp.New(tcp.Config{})},
	})
}

// Indices of the two innermost levels of a measured topology.
const (
	hostLevel = 0 // connections within a host
	nicLevel  = 1 // between hosts, through their NICs
)

// maxPSPerByte is the highest cost that a profile accepts, equivalent to 10 MB/s.
const maxPSPerByte = 1e5

// addClusterCosts copies the links of r into p. They replace any costs from --network.
func addClusterCosts(p *calibration.Profile, r *links.Report) {
	nic := r.Topology.Levels()[nicLevel]
	oneWayNS := int64(nic.LatencyUS * 1000)
	psPerByte := int64(1000 / nic.GBPerS)

	p.Network = splitLatency(oneWayNS, p.Network.MessageNS)
	p.Network.PSPerByte = min(max(psPerByte, 1), maxPSPerByte)
	p.Topology = r.Topology
}

func printCluster(r *links.Report, log io.Writer) error {
	w := tabwriter.NewWriter(log, 0, 8, 2, ' ', 0)
	printSlowLinks(w, r)
	printTopology(w, r)
	printPredictions(w, r)
	fmt.Fprintf(w, "\nCommunication/computation overlap: %.0f %%\n\n", 100*r.Overlap)
	return w.Flush()
}

func printTopology(w io.Writer, r *links.Report) {
	fmt.Fprintln(w, "\nlevel\tlatency\tbandwidth\t")
	for i, level := range r.Topology.Levels() {
		note := "per shared uplink"
		switch {
		case level.Assumed:
			note = "assumed (no link to measure)"
		case i == hostLevel:
			note = "per connection"
		case i == nicLevel:
			note = "per NIC"
		}
		fmt.Fprintf(w, "%s\t%.0f µs\t%.4g GB/s\t%s\n", level.Name, level.LatencyUS, level.GBPerS, note)
	}

	if r.Inferred {
		fmt.Fprintln(w, "\nHosts have no locations; sites are inferred from round trips, and racks from bandwidth:")
		for _, node := range r.Topology.Nodes() {
			fmt.Fprintf(w, "%s\t%s\t\t\n", node.Location, node.Name)
		}
	}
}

func printPredictions(w io.Writer, r *links.Report) {
	fmt.Fprintln(w, "\nAllReduce\tpredicted\tmeasured\tdifference")
	for _, p := range r.Predictions {
		percent := 100 * (p.Predicted/p.Measured - 1)
		fmt.Fprintf(w, "%s\t%v\t%v\t%+.0f %%\n", bench.FormatSize(p.Bytes), seconds(p.Predicted), seconds(p.Measured), percent)
	}
}

func printSlowLinks(w io.Writer, r *links.Report) {
	for _, finding := range r.Slow {
		fmt.Fprintln(w, "SLOW: "+finding)
	}

	hosts := len(r.Topology.Nodes())
	unchecked := hosts - r.Compared
	switch {
	case unchecked > 0:
		fmt.Fprintf(w, "%d of %d hosts are alone in their racks and were not checked for slow links.\n", unchecked, hosts)
	case len(r.Slow) == 0:
		fmt.Fprintln(w, "No slow hosts or links found. That is reliable only for racks of at least 4 hosts.")
	}
}

// seconds converts s to a duration, rounded to a multiple of a thousandth of its value.
func seconds(s float64) time.Duration {
	d := time.Duration(s * 1e9)
	return d.Round(max(d/1000, 1))
}
