package schedule

// planOf returns the plan of the named algorithm for n ranks.
func planOf(c Collective, name string, n int) Plan { return rootedPlan(c, name, n, 0) }

// rootedPlan is like planOf with the given root.
func rootedPlan(c Collective, name string, n, root int) Plan {
	s, err := Lookup(c, name, Shape{Ranks: n, Root: root})
	if err != nil {
		panic(err)
	}
	return s.Plan()
}

// builder binds the first two arguments of planOf.
func builder(c Collective, name string) func(n int) Plan {
	return func(n int) Plan { return planOf(c, name, n) }
}

// hostPlan returns the plan of a hierarchical AllReduce.
func hostPlan(name string, hosts [][]int) (Plan, error) {
	s, err := Lookup(AllReduce, name, Shape{Hosts: hosts})
	if err != nil {
		return Plan{}, err
	}
	return s.Plan(), nil
}

func must(p Plan, err error) Plan {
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
