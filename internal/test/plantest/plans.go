// Package plantest provides the plans, the parser and the interpreter that tests of plans share.
package plantest

import "github.com/ringo-ccl/ringo/internal/plan/schedule"

// PlanOf returns the plan of the named algorithm for n ranks.
func PlanOf(c schedule.Collective, name string, n int) schedule.Plan {
	return RootedPlan(c, name, n, 0)
}

// RootedPlan is like PlanOf with the given root.
func RootedPlan(c schedule.Collective, name string, n, root int) schedule.Plan {
	s, err := schedule.Lookup(c, name, schedule.Shape{Ranks: n, Root: root})
	if err != nil {
		panic(err) //nolint:forbidigo // a mistake in the test
	}
	return s.Plan()
}

// builder binds the first two arguments of PlanOf.
func builder(c schedule.Collective, name string) func(n int) schedule.Plan {
	return func(n int) schedule.Plan { return PlanOf(c, name, n) }
}

// HostPlan returns the plan of a hierarchical AllReduce.
func HostPlan(name string, hosts [][]int) (schedule.Plan, error) {
	s, err := schedule.Lookup(schedule.AllReduce, name, schedule.Shape{Hosts: hosts})
	if err != nil {
		return schedule.Plan{}, err
	}
	return s.Plan(), nil
}

// Must returns p, or panics if err is not nil.
func Must(p schedule.Plan, err error) schedule.Plan {
	if err != nil {
		panic(err) //nolint:forbidigo // a mistake in the test
	}
	return p
}

// HostsOf assigns n ranks to hosts, cycling through the given host sizes.
func HostsOf(n int, sizes ...int) (hosts [][]int) {
	for r, i := 0, 0; r < n; i++ {
		var host []int
		for range min(sizes[i%len(sizes)], n-r) {
			host = append(host, r)
			r++
		}
		hosts = append(hosts, host)
	}
	return hosts
}

// BasicPlans lists the algorithms that the reference interpreter is run on.
var BasicPlans = []func(int) schedule.Plan{
	builder(schedule.AllReduce, "ring"),
	builder(schedule.ReduceScatter, "ring"),
	builder(schedule.AllGather, "ring"),
	builder(schedule.AllReduce, "chain"),
	builder(schedule.ReduceScatter, "chain"),
}

// OtherPlans lists the algorithms that are not in BasicPlans.
var OtherPlans = withNamed(map[string]func(n int) schedule.Plan{
	"flat":                   builder(schedule.AllReduce, "flat"),
	"flat-reducescatter":     builder(schedule.ReduceScatter, "flat"),
	"flat-allgather":         builder(schedule.AllGather, "flat"),
	"flat-broadcast":         func(n int) schedule.Plan { return RootedPlan(schedule.Broadcast, "flat", n, n-1) },
	"pairwise":               builder(schedule.AllReduce, "pairwise"),
	"pairwise-reducescatter": builder(schedule.ReduceScatter, "pairwise"),
	"pairwise-allgather":     builder(schedule.AllGather, "pairwise"),
	"bruck-allgather":        builder(schedule.AllGather, "bruck"),
	"recursive-doubling":     builder(schedule.AllReduce, "recursive-doubling"),
	"halving-doubling":       builder(schedule.AllReduce, "halving-doubling"),
	"direct":                 builder(schedule.AllReduce, "direct"),
	"direct-pull":            builder(schedule.AllReduce, "direct-pull"),
	"direct-reducescatter":   builder(schedule.ReduceScatter, "direct"),
	"direct-allgather":       builder(schedule.AllGather, "direct"),
	"direct-broadcast":       func(n int) schedule.Plan { return RootedPlan(schedule.Broadcast, "direct", n, n/2) },
	"binomial":               func(n int) schedule.Plan { return RootedPlan(schedule.Broadcast, "binomial", n, n/3) },
	"scatter-allgather":      func(n int) schedule.Plan { return RootedPlan(schedule.Broadcast, "scatter-allgather", n, n/2) },
	"hierarchical":           func(n int) schedule.Plan { return Must(HostPlan("hierarchical", HostsOf(n, 2, 3, 1))) },
	"hierarchical-interleaved": func(n int) schedule.Plan {
		hosts := make([][]int, min(n, 3))
		for r := range n {
			hosts[r%len(hosts)] = append(hosts[r%len(hosts)], r)
		}
		return Must(HostPlan("hierarchical", hosts))
	},
	"hierarchical-one":      func(n int) schedule.Plan { return Must(HostPlan("hierarchical", HostsOf(n, n))) },
	"hierarchical-ordered":  func(n int) schedule.Plan { return Must(HostPlan("hierarchical-ordered", HostsOf(n, 1, 3, 2))) },
	"hierarchical-two":      func(n int) schedule.Plan { return Must(HostPlan("hierarchical-ordered", HostsOf(n, (n+1)/2))) },
	"double-tree":           builder(schedule.AllReduce, "double-tree"),
	"double-tree-broadcast": func(n int) schedule.Plan { return RootedPlan(schedule.Broadcast, "double-tree", n, n/2) },
})

func withNamed(all map[string]func(n int) schedule.Plan) map[string]func(n int) schedule.Plan {
	for _, c := range schedule.Collectives()[schedule.Broadcast:] {
		for _, name := range schedule.Names(c) {
			all[c.String()+" "+name] = func(n int) schedule.Plan { return RootedPlan(c, name, n, n/2) }
		}
	}
	return all
}
