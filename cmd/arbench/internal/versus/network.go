package versus

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/emulate"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// boundLabel names the lower bound in tables and plots.
const boundLabel = "lower bound"

// Network describes the links between the hosts. The zero value stands for a comparison on this host.
type Network struct {
	emulate.Spec          // of real hosts, only their number and perhaps their links are known
	Emulator     Emulator // nil for real hosts
}

// An Emulator carries the packets between emulated hosts. [emulate.Network] implements it.
type Emulator interface {
	fmt.Stringer
	Record() emulate.Record
}

// record returns the totals of the emulator. They are zero for real hosts.
func (n Network) record() emulate.Record {
	if n.Emulator == nil {
		return emulate.Record{}
	}
	return n.Emulator.Record()
}

// String returns a short description, which is empty for the zero value.
func (n Network) String() string {
	links := fmt.Sprintf("%g Gbit/s, %v one way", n.Gbit, n.Latency)
	if conditions := n.Conditions(); conditions != "" {
		links += ", " + conditions
	}

	switch {
	case n.Emulator != nil:
		return fmt.Sprintf("%d emulated hosts, %s", n.Hosts, links)
	case n.Gbit > 0:
		return fmt.Sprintf("%d hosts, assuming %s", n.Hosts, links)
	case n.Hosts > 0:
		return fmt.Sprintf("%d hosts", n.Hosts)
	}
	return ""
}

// emulationFlags returns the flags that reproduce an emulated network. It is empty for others.
func (n Network) emulationFlags() string {
	if n.Emulator == nil {
		return ""
	}
	return n.Flags()
}

// details is like String, but also says how well the network is emulated.
func (n Network) details() string {
	if n.Emulator == nil {
		return n.String()
	}
	return fmt.Sprintf("%v; %v", n, n.Emulator)
}

// An overload is a case in which the machine did not carry the emulated network.
type overload struct {
	contender string         // that strained the machine most
	traffic   emulate.Record // of its typical round
}

// findOverload returns the overload of k in job, or nil. Like a time, the strain of a contender is the median of its
// rounds, so one disturbed round does not count.
func (n Network) findOverload(job []*contender, k workload.Case) *overload {
	byStrain := func(a, b emulate.Record) int { return cmp.Compare(n.Strain(a), n.Strain(b)) }

	var worst overload
	for _, c := range job {
		rounds := slices.SortedFunc(slices.Values(c.traffic[k]), byStrain)
		if len(rounds) == 0 {
			continue
		}
		if typical := rounds[len(rounds)/2]; byStrain(typical, worst.traffic) > 0 {
			worst = overload{c.String(), typical}
		}
	}

	if n.Strain(worst.traffic) <= 1 {
		return nil
	}
	return &worst
}

// describeOverloads says which cases of the tables have no verdict, and on which network all would have one. It
// is empty unless the machine failed to carry an emulated network.
func (n Network) describeOverloads(tables []table) string {
	var overloaded []cell
	for _, t := range tables {
		for _, c := range t.Cells {
			if c.overload != nil {
				overloaded = append(overloaded, c)
			}
		}
	}
	if len(overloaded) == 0 {
		return ""
	}

	feasible := func(c cell) emulate.Spec { return n.Feasible(c.overload.traffic) }
	worst := slices.MinFunc(overloaded, func(a, b cell) int { return cmp.Compare(feasible(a).Gbit, feasible(b).Gbit) })
	cases := worst.String()
	if others := len(overloaded) - 1; others > 0 {
		cases += fmt.Sprintf(" and %d more", others)
	}

	traffic := worst.overload.traffic
	return fmt.Sprintf("this machine could not carry the network in %s. With %s, the switch took %.0f%% of a CPU, and its "+
		"packets were %v late. It can carry about %g Gbit/s, so try %s. Small calls may only need a longer --latency.",
		cases, worst.overload.contender, 100*traffic.Load(), traffic.MeanLateness().Round(time.Microsecond),
		feasible(worst).Gbit, feasible(worst).Flags())
}

// lowerBound returns the microseconds that k takes with any algorithm if all ranks start together, or 0 if
// that is unknown. The busiest link must carry its bytes, and the last of them must then arrive. The latency
// counts once and not log(hosts) times, because a host can send to all others without waiting for them.
//
// A limit on each connection does not count, because a library may open any number of them. Neither do drops.
func (c Config) lowerBound(j Job, k workload.Case) float64 {
	n := c.Network
	typ, err := cli.ElementType(c.Options.Type)
	if n.Gbit == 0 || err != nil {
		return 0
	}

	// Data can be combined and copied within a host, so each host counts as one rank.
	operation := bench.Operation(k.Operation)
	payload := float64(operation.Payload(j.Ranks, typ, k.Bytes))
	bytes := payload * operation.BusFactor(n.Hosts)
	ranksPerHost := j.Ranks / n.Hosts
	latency := n.Latency

	switch k.Operation {
	case "barrier":
		bytes = 0
	case "alltoall": // every rank has its own data for every other
		bytes *= float64(ranksPerHost)
	case "pingpong", "stream", "listener":
		if ranksPerHost%2 == 0 { // no pair spans two hosts
			return 0
		}
		latency *= 2
	case "allgatherv", "reducescatterv", "alltoallv", "gatherv", "scatterv", "varying": // the payload is only a mean
		return 0
	}
	bound := c.transferTime(bytes, n.Gbit, latency)

	// Likewise, each site counts as one rank.
	if n.Sites != "" && spansSites(k.Operation) {
		siteBytes := payload * operation.BusFactor(n.SiteCount())
		bound = max(bound, c.transferTime(siteBytes, cmp.Or(n.Uplink, math.Inf(1)), n.Latency+n.Distance))
	}
	return bound
}

// spansSites reports whether some uplink must carry an operation's bytes for one rank per site, however the
// hosts are divided and wherever the root is.
func spansSites(operation string) bool {
	return slices.Contains(anyAllReduce, operation) ||
		slices.Contains([]string{"allgather", "reducescatter", "broadcast", "reduce"}, operation)
}

// transferTime returns the microseconds that a call takes to pass bytes through a link.
func (c Config) transferTime(bytes, gbit float64, latency time.Duration) float64 {
	if c.Options.Mode == bench.Throughput { // consecutive calls can overlap
		latency = 0
	}

	seconds := 8*bytes/(gbit*1e9) + latency.Seconds()
	return seconds * 1e6
}
