package main

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/report/wrap"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/pipeline"
)

// explainOptions holds the flags of "arbench plan --explain".
type explainOptions struct {
	sizes          bench.Sizes
	query          tuner.Query
	transport      string
	sites          []int // the number of hosts in each
	nics           int   // per host; 0 if --nics is not given
	nicRate        int   // in Gbit/s; 0 selects the rate of the profile
	reductionOrder allreduce.ReductionOrder
	profile        *calibration.Profile
}

// newExplainOptions returns the defaults. The caller sets the collective, the ranks and the root of the query.
func newExplainOptions() *explainOptions {
	return &explainOptions{
		sizes:     bench.Sizes{First: 4, Last: 64 << 20, Factor: 8},
		query:     tuner.Query{Algorithm: tuner.Auto, Commutative: true, HostsConsecutive: true},
		transport: "auto",
		profile:   calibration.Default(),
	}
}

// declare registers the flags that apply only with --explain.
func (e *explainOptions) declare(f *cli.Flags) {
	f.Add("b", "minbytes", "SIZE", "4", "minimum size in bytes; K, M and G are binary",
		cli.Into(&e.sizes.First, bench.ParseSize), cli.NoCompletion)
	f.Add("e", "maxbytes", "SIZE", "64M", "maximum size in bytes", cli.Into(&e.sizes.Last, bench.ParseSize), cli.NoCompletion)
	f.Add("f", "stepfactor", "K", "8", "multiplication factor between sizes",
		cli.Into(&e.sizes.Factor, cli.Int), cli.NoCompletion)

	f.Add("", "hosts", "N,N,...", "", "number of ranks on each host; overrides -np",
		cli.Into(&e.query.Hosts, parseHosts), cli.NoCompletion)
	f.Add("", "sites", "N,N,...", "", "number of those hosts in each labeled zone or rack (default all in one)",
		cli.Into(&e.sites, parseSites), cli.NoCompletion)
	f.Add("", "nics", "N", "", "number of RDMA NICs on each host (default TCP on one NIC)", cli.Into(&e.nics, cli.Int), cli.NoCompletion)
	f.Add("", "nic-rate", "GBITS", "", "link rate of each RDMA NIC in Gbit/s (default from the profile)",
		cli.Into(&e.nicRate, cli.Int), cli.NoCompletion)

	transports := cli.Choice{Noun: "transport", Available: []string{"auto", "shm", "tcp"}}
	f.Add("t", "transport", "NAME", "auto", "transport within a host: auto or shm for shared memory, or tcp",
		cli.Into(&e.transport, transports.Find), transports.Complete)
	f.Add("", "reduction-order", "ORDER", "algorithm", "algorithm, or rank to match a serial loop",
		cli.Into(&e.reductionOrder, parseReductionOrder), orders.Complete)
	f.Add("", "profile", "FILE", "", "cost model from arbench tune (default built-in)",
		cli.Into(&e.profile, calibration.Load), cli.Files)
}

// complete validates the flags and derives the remaining options.
func (e *explainOptions) complete(isSet func(name string) bool) error {
	fitSizes(&e.sizes, isSet)
	if err := e.sizes.Validate(); err != nil {
		return cli.Usagef("%w; see -b, -e and -f", err)
	}

	q := &e.query
	if len(q.Hosts) > 0 {
		q.Ranks = 0
		for _, n := range q.Hosts {
			q.Ranks += n
		}
	} else {
		q.Hosts = []int{q.Ranks}
	}
	if q.Ranks < 1 || q.Ranks > schedule.MaxRanks {
		return cli.Usagef("-np %d: want 1 to %d ranks", q.Ranks, schedule.MaxRanks)
	}
	if err := checkRoot(q.Root, q.Ranks); err != nil {
		return err
	}

	if err := e.assignSites(); err != nil {
		return err
	}

	invalidNICs := isSet("nics") && e.nics < 1
	invalidRate := isSet("nic-rate") && e.nicRate < 1
	if invalidNICs || invalidRate {
		return cli.Usagef("--nics and --nic-rate must be at least 1")
	}
	q.CPUs = slices.Repeat([]int{hostinfo.OnlineCPUs()}, len(q.Hosts)) // as if all hosts were like this one
	if isSet("nics") || isSet("nic-rate") {
		q.NICs = tuner.Rails(q.Hosts, max(e.nics, 1), float64(e.nicRate))
	}

	q.Shared = e.transport != "tcp"
	q.RankOrder = e.reductionOrder == allreduce.RankOrder
	q.Network = e.profile.NewNetwork(q, nil, nil)
	return nil
}

// assignSites puts consecutive hosts of the query into the sites.
func (e *explainOptions) assignSites() error {
	if e.sites == nil {
		return nil
	}

	q := &e.query
	var siteOfHost []int
	for site, hosts := range e.sites {
		siteOfHost = append(siteOfHost, slices.Repeat([]int{site}, min(hosts, len(q.Hosts)+1))...)
	}
	if len(siteOfHost) != len(q.Hosts) {
		return cli.Usagef("--sites %v: want numbers that add up to the %d hosts of --hosts", e.sites, len(q.Hosts))
	}

	var locations []string
	for host, ranks := range q.Hosts {
		location := fmt.Sprintf("rack=%d/node=%d", siteOfHost[host], host)
		locations = append(locations, slices.Repeat([]string{location}, ranks)...)
	}
	q.Uplinks = tuner.Uplinks(locations)
	q.Path.Distance = calibration.DistanceOf(locations)
	return nil
}

// parseHosts parses a list of ranks per host, such as "4,4,2".
func parseHosts(text string) ([]int, error) {
	return parseCounts(text, "want the number of ranks on each host, as in 4,4,2")
}

// parseSites parses a list of hosts per site, such as "3,2".
func parseSites(text string) ([]int, error) {
	return parseCounts(text, "want the number of hosts in each site, as in 3,2")
}

// parseCounts parses a list of positive numbers. The error for any other text has the given message.
func parseCounts(text, message string) ([]int, error) {
	var counts []int
	for word := range strings.SplitSeq(text, ",") {
		n, err := strconv.Atoi(word)
		if err != nil || n < 1 {
			return nil, errors.New(message)
		}
		counts = append(counts, n)
	}
	return counts, nil
}

// print writes a table with the tuner's choice for each size. If the tuner rejects a size, the table
// ends before it.
func (e *explainOptions) print(out io.Writer) error {
	w := bufio.NewWriter(out) // Flush reports any write error
	q := &e.query
	call := q.Collective.String()
	if q.Collective.Rooted() {
		call += fmt.Sprint(" with root ", q.Root)
	}
	header := fmt.Sprintf("# %s on %d ranks, per host %v; profile %q; rank order %t; depth %d",
		call, q.Ranks, q.Hosts, e.profile.Name, q.RankOrder, e.profile.Depth(q))
	fmt.Fprintln(w, wrap.Line(header, "#   ", cli.Columns))
	fmt.Fprintf(w, "#%5s  %-21s  %9s  %8s  %s\n", "size", "algorithm", "sub-chunk", "estimate", "runner-up")

	followsSites := false
	for _, size := range e.sizes.List() {
		q.Bytes = tuner.SizeClass(size)
		choice, err := e.profile.Choose(*q)
		if err != nil {
			_ = w.Flush() // the usage error takes precedence
			return cli.Usagef("%w", err)
		}
		fmt.Fprintf(w, "%6s  %-21s  %9s  %8v  %s\n",
			bench.FormatSize(size), choice.Algorithm, e.subChunk(choice.Algorithm, size),
			threeDigits(choice.CostNS), runnerUp(choice.Others))
		followsSites = followsSites || choice.Algorithm == tuner.HierarchicalSites
	}

	if followsSites {
		const note = "# " + tuner.HierarchicalSites + " sends less data between the sites. It can be selected although its estimate " +
			"is not the lowest, because the estimates take an uplink to be as fast as a host's link."
		fmt.Fprintln(w, wrap.Line(note, "# ", cli.Columns))
	}
	return w.Flush()
}

// runnerUp describes the cheapest eligible alternative.
func runnerUp(others []tuner.Candidate) string {
	eligible := slices.DeleteFunc(slices.Clone(others), func(c tuner.Candidate) bool { return c.Excluded != "" })
	if len(eligible) == 0 {
		return "none"
	}
	next := slices.MinFunc(eligible, func(a, b tuner.Candidate) int { return cmp.Compare(a.CostNS, b.CostNS) })
	return fmt.Sprintf("%s, %v", next.Algorithm, threeDigits(next.CostNS))
}

// threeDigits rounds an estimate to three significant digits.
func threeDigits(ns int64) time.Duration {
	unit := time.Duration(1)
	for time.Duration(ns) >= 1000*unit {
		unit *= 10
	}
	return time.Duration(ns).Round(unit)
}

// subChunk returns the size of the largest message that algorithm sends for a buffer of the given size,
// or "-" if it has no such size.
func (e *explainOptions) subChunk(algorithm string, size int) string {
	if strings.HasPrefix(algorithm, tuner.Direct) {
		return "-" // it works in shared memory and sends no messages
	}

	q := &e.query
	sched, err := schedule.Lookup(q.Collective, algorithm, q.Network.Shape(algorithm, q.Root))
	if err != nil {
		return "-" // not expected, because the tuner has accepted the algorithm for these ranks
	}

	const elementSize = 4 // float32
	messageCost := 0
	if len(q.Hosts) > 1 {
		messageCost = q.Path.MessageCost()
	}
	return bench.FormatSize(pipeline.MaxMessageSize(sched, size, elementSize, pipeline.DefaultSubChunk, messageCost))
}
