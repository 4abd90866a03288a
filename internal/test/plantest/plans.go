// Package plantest provides the plans, the parser and the interpreter that tests of plans share.
package plantest

import (
	"iter"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// Algorithms yields the collective and the name of every algorithm, in a fixed order.
func Algorithms() iter.Seq2[schedule.Collective, string] {
	return func(yield func(schedule.Collective, string) bool) {
		for _, c := range schedule.Collectives() {
			for _, name := range schedule.Names(c) {
				if !yield(c, name) {
					return
				}
			}
		}
	}
}

// PlanOf returns the plan of the named algorithm for n ranks. Like the other constructors, it panics
// if [schedule.Lookup] fails.
func PlanOf(c schedule.Collective, name string, n int) schedule.Plan {
	return RootedPlan(c, name, n, 0)
}

// RootedPlan is like [PlanOf] with the given root.
func RootedPlan(c schedule.Collective, name string, n, root int) schedule.Plan {
	return mustPlan(c, name, schedule.Shape{Ranks: n, Root: root})
}

// HostPlan returns the plan of a hierarchical AllReduce.
func HostPlan(name string, hosts [][]int) schedule.Plan {
	return mustPlan(schedule.AllReduce, name, schedule.Shape{Hosts: hosts})
}

func mustPlan(c schedule.Collective, name string, shape schedule.Shape) schedule.Plan {
	s, err := schedule.Lookup(c, name, shape)
	if err != nil {
		panic(err) //nolint:forbidigo // a mistake in the test
	}
	return s.Plan()
}

// HostsOf assigns n consecutive ranks to hosts, cycling through the given host sizes.
func HostsOf(n int, sizes ...int) [][]int {
	var hosts [][]int
	for rank := 0; rank < n; {
		size := sizes[len(hosts)%len(sizes)]
		var host []int
		for range min(size, n-rank) {
			host = append(host, rank)
			rank++
		}
		hosts = append(hosts, host)
	}
	return hosts
}

// roundRobinHosts deals n ranks to at most the given number of hosts in turn.
func roundRobinHosts(n, count int) [][]int {
	hosts := make([][]int, min(n, count))
	for rank := range n {
		host := rank % len(hosts)
		hosts[host] = append(hosts[host], rank)
	}
	return hosts
}

// A Builder returns the plan of one algorithm for n ranks.
type Builder func(n int) schedule.Plan

func builder(c schedule.Collective, name string) Builder {
	return func(n int) schedule.Plan { return PlanOf(c, name, n) }
}

// BasicPlans lists the rings and chains of AllReduce and its two halves. They have no root and use
// only Send, Recv, RecvReduce and Finish.
var BasicPlans = []Builder{
	builder(schedule.AllReduce, "ring"),
	builder(schedule.ReduceScatter, "ring"),
	builder(schedule.AllGather, "ring"),
	builder(schedule.AllReduce, "chain"),
	builder(schedule.ReduceScatter, "chain"),
}

// OtherPlans lists, by label, algorithms that are not in [BasicPlans], with various roots and hosts.
var OtherPlans = otherPlans()

func otherPlans() map[string]Builder {
	plans := map[string]Builder{
		"flat":               builder(schedule.AllReduce, "flat"),
		"pairwise":           builder(schedule.AllReduce, "pairwise"),
		"recursive-doubling": builder(schedule.AllReduce, "recursive-doubling"),
		"halving-doubling":   builder(schedule.AllReduce, "halving-doubling"),
		"double-tree":        builder(schedule.AllReduce, "double-tree"),
		"direct":             builder(schedule.AllReduce, "direct"),
		"direct-flat":        builder(schedule.AllReduce, "direct-flat"),

		"hierarchical":             func(n int) schedule.Plan { return HostPlan("hierarchical", HostsOf(n, 2, 3, 1)) },
		"hierarchical-interleaved": func(n int) schedule.Plan { return HostPlan("hierarchical", roundRobinHosts(n, 3)) },
		"hierarchical-one":         func(n int) schedule.Plan { return HostPlan("hierarchical", HostsOf(n, n)) },
		"hierarchical-ordered":     func(n int) schedule.Plan { return HostPlan("hierarchical-ordered", HostsOf(n, 1, 3, 2)) },
		"hierarchical-two":         func(n int) schedule.Plan { return HostPlan("hierarchical-ordered", HostsOf(n, (n+1)/2)) },

		"flat-reducescatter":     builder(schedule.ReduceScatter, "flat"),
		"pairwise-reducescatter": builder(schedule.ReduceScatter, "pairwise"),
		"direct-reducescatter":   builder(schedule.ReduceScatter, "direct"),

		"hierarchical-reducescatter": onUnevenHosts(schedule.ReduceScatter),
		"hierarchical-allgather":     onUnevenHosts(schedule.AllGather),

		"flat-allgather":     builder(schedule.AllGather, "flat"),
		"pairwise-allgather": builder(schedule.AllGather, "pairwise"),
		"bruck-allgather":    builder(schedule.AllGather, "bruck"),
		"direct-allgather":   builder(schedule.AllGather, "direct"),

		"flat-broadcast":        func(n int) schedule.Plan { return RootedPlan(schedule.Broadcast, "flat", n, n-1) },
		"direct-broadcast":      func(n int) schedule.Plan { return RootedPlan(schedule.Broadcast, "direct", n, n/2) },
		"binomial":              func(n int) schedule.Plan { return RootedPlan(schedule.Broadcast, "binomial", n, n/3) },
		"scatter-allgather":     func(n int) schedule.Plan { return RootedPlan(schedule.Broadcast, "scatter-allgather", n, n/2) },
		"double-tree-broadcast": func(n int) schedule.Plan { return RootedPlan(schedule.Broadcast, "double-tree", n, n/2) },
	}

	// The remaining collectives, and any new one, are included with all their algorithms.
	listed := []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.AllGather, schedule.Broadcast}
	unlisted := []string{"hierarchical-pairwise", "hierarchical-flat", "hierarchical-by-host", "pairwise-rotated"}
	for c, name := range Algorithms() {
		if !slices.Contains(listed, c) || slices.Contains(unlisted, name) {
			plans[c.String()+" "+name] = func(n int) schedule.Plan {
				return mustPlan(c, name, schedule.Shape{Ranks: n, Root: n / 2, Hosts: HostsOf(n, 2, 3)})
			}
		}
	}
	return plans
}

// onUnevenHosts returns a builder of hierarchical plans in which, from 5 ranks, some blocks are divided.
func onUnevenHosts(c schedule.Collective) func(n int) schedule.Plan {
	return func(n int) schedule.Plan {
		return mustPlan(c, "hierarchical", schedule.Shape{Hosts: HostsOf(n, 3, 2)})
	}
}
