package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/internal/tuner"
	"github.com/ringo-ccl/ringo/pipeline"
)

// explanation is the command line of explain-choice.
type explanation struct {
	sizes        bench.Sizes
	question     tuner.Query
	transport    string
	reproducible allreduce.Switch
	profile      *tuner.Profile
}

// explainCommand is "arbench explain-choice".
func explainCommand() *cobra.Command {
	e := &explanation{sizes: bench.Sizes{First: 4, Last: 64 << 20, Factor: 8}, profile: tuner.Default(), transport: "auto"}
	q := &e.question
	q.Collective, q.Ranks, q.Commutative, q.Algorithm, q.HostsConsecutive = schedule.AllReduce, 4, true, "auto", true
	c, f := cli.Subcommand("explain-choice", "tell which algorithm is picked for which size, and why",
		"Prints, for each size, which algorithm is picked and why. It starts no\nranks; a job asks the same question of the same profile.",
		func(c *cobra.Command) error {
			if err := e.complete(c.Flags().Changed); err != nil {
				return err
			}
			return e.print(c.OutOrStdout())
		})
	f.Add("b", "minbytes", "SIZE", "4", "first size; K, M and G are binary", cli.Into(&e.sizes.First, bench.ParseSize), cli.Nothing)
	f.Add("e", "maxbytes", "SIZE", "64M", "last size", cli.Into(&e.sizes.Last, bench.ParseSize), cli.Nothing)
	f.Add("f", "stepfactor", "K", "8", "factor between sizes", cli.Into(&e.sizes.Factor, cli.WholeNumber), cli.Nothing)
	f.Add("", "np", "N", "4", "ranks on one host", cli.Into(&q.Ranks, cli.WholeNumber), cli.Nothing)
	f.Add("", "hosts", "N,N,...", "", "ranks on each host, instead of -np", cli.Into(&q.Hosts, hostList), cli.Nothing)
	near := cli.Choice{Noun: "transport", Available: []string{"auto", "shm", "tcp"}}
	f.Add("t", "transport", "NAME", "auto", "auto: ranks of a host share memory; tcp: they do not", cli.Into(&e.transport, near.Find), near.Complete)
	f.Add("C", "collective", "NAME", "allreduce", planned.Help(), cli.Into(&q.Collective, plannedCollective), planned.Complete)
	f.Add("a", "algorithm", "NAME", "auto", "algorithm that is asked for", cli.Into(&q.Algorithm, algorithms.Find), algorithms.Complete)
	f.Add("", "reproducible", "on|off", "on", "sum in rank order", cli.Into(&e.reproducible, onOff), switches.Complete)
	f.Add("", "profile", "FILE", "", "cost model, as arbench tune writes it (the built-in one)", cli.Into(&e.profile, profile), cli.Files)
	return c
}

// complete fills in what follows from the flags that were given.
func (e *explanation) complete(given func(name string) bool) error {
	fitSizes(&e.sizes, given)
	if err := e.sizes.Validate(); err != nil {
		return cli.Misused("%w; see -b, -e and -f", err)
	}
	q := &e.question
	if len(q.Hosts) > 0 {
		q.Ranks = 0
		for _, n := range q.Hosts {
			q.Ranks += n
		}
	} else {
		q.Hosts = []int{q.Ranks}
	}
	if q.Ranks < 1 || q.Ranks > schedule.MaxRanks {
		return cli.Misused("-np %d: give 1 to %d ranks", q.Ranks, schedule.MaxRanks)
	}
	q.Shared = e.transport != "tcp"
	q.RankOrder = e.reproducible != allreduce.Off
	return nil
}

// hostList reads "4,4,2".
func hostList(text string) (hosts []int, err error) {
	for word := range strings.SplitSeq(text, ",") {
		n, err := strconv.Atoi(word)
		if err != nil || n < 1 {
			return nil, errors.New("give the ranks of each host, as in 4,4,2")
		}
		hosts = append(hosts, n)
	}
	return hosts, nil
}

func (e *explanation) print(out io.Writer) error {
	q := &e.question
	about := fmt.Sprintf("# %v on %d ranks, per host %v; profile %q; reproducible %t; depth %d, 1 connection per neighbour",
		q.Collective, q.Ranks, q.Hosts, e.profile.Name, q.RankOrder, e.profile.Depth(q.Hosts))
	_, err := fmt.Fprintf(out, "%s\n#%5s  %-20s  %9s  %8s  %s\n", bench.Fold(about, "#   ", cli.Columns), "size", "algorithm", "sub-chunk", "estimate", "best of the others")
	for _, size := range e.sizes.List() {
		e.question.Bytes = size
		c, chooseErr := e.profile.Choose(e.question)
		if chooseErr != nil {
			return cli.Misused("%w", chooseErr)
		}
		if err == nil {
			_, err = fmt.Fprintf(out, "%6s  %-20s  %9s  %8v  %s\n", bench.FormatSize(size), c.Algorithm, e.subChunk(c.Algorithm), threeDigits(c.CostNS), runnerUp(c.Others))
		}
	}
	return err
}

// runnerUp is the cheapest of those that could be used too.
func runnerUp(others []tuner.Candidate) string {
	others = slices.DeleteFunc(slices.Clone(others), func(c tuner.Candidate) bool { return c.Excluded != "" })
	if len(others) == 0 {
		return "none can do it"
	}
	next := slices.MinFunc(others, func(a, b tuner.Candidate) int { return cmp.Compare(a.CostNS, b.CostNS) })
	return fmt.Sprintf("%s, %v", next.Algorithm, threeDigits(next.CostNS))
}

// threeDigits rounds an estimate to what it may be worth.
func threeDigits(ns int64) time.Duration {
	unit := time.Duration(1)
	for time.Duration(ns) >= 1000*unit {
		unit *= 10
	}
	return time.Duration(ns).Round(unit)
}

// subChunk is the longest message that the algorithm sends, for the size in question.
func (e *explanation) subChunk(algorithm string) string {
	q := &e.question
	var hosts [][]int
	first := 0
	for _, n := range q.Hosts {
		var ranks []int
		for range n {
			ranks = append(ranks, first)
			first++
		}
		hosts = append(hosts, ranks)
	}
	rule, err := schedule.Lookup(q.Collective, algorithm, schedule.Shape{Ranks: q.Ranks, Hosts: hosts})
	if err != nil || algorithm == tuner.Direct {
		return "-" // nothing is sent
	}
	return bench.FormatSize(pipeline.MaxMessageSize(rule, q.Bytes, 4, pipeline.DefaultSubChunk))
}
