package schedule_test

import "github.com/ringo-ccl/ringo/internal/plan/schedule"

// planOf returns the plan of the named algorithm for n ranks.
func planOf(c schedule.Collective, name string, n int) schedule.Plan {
	return rootedPlan(c, name, n, 0)
}

// rootedPlan is like planOf with the given root.
func rootedPlan(c schedule.Collective, name string, n, root int) schedule.Plan {
	s, err := schedule.Lookup(c, name, schedule.Shape{Ranks: n, Root: root})
	if err != nil {
		panic(err)
	}
	return s.Plan()
}

// builder binds the first two arguments of planOf.
func builder(c schedule.Collective, name string) func(n int) schedule.Plan {
	return func(n int) schedule.Plan { return planOf(c, name, n) }
}

// hostPlan returns the plan of a hierarchical AllReduce.
func hostPlan(name string, hosts [][]int) (schedule.Plan, error) {
	s, err := schedule.Lookup(schedule.AllReduce, name, schedule.Shape{Hosts: hosts})
	if err != nil {
		return schedule.Plan{}, err
	}
	return s.Plan(), nil
}

func must(p schedule.Plan, err error) schedule.Plan {
	if err != nil {
		panic(err)
	}
	return p
}

// hostsOf assigns n ranks to hosts, cycling through the given host sizes.
func hostsOf(n int, sizes ...int) (hosts [][]int) {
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
