package policy

import "github.com/ringo-ccl/ringo/sim"

// Scored returns a filter-and-score placement in the style of kube-scheduler. Each rank goes to the
// first highest-scoring node that has a free GPU and passes filter, which may be nil. taken holds
// the GPUs of the ranks placed so far. Either all ranks are placed or none are.
func Scored(
	name string,
	filter func(v *sim.View, c Claim, node int) bool,
	score func(v *sim.View, pool *sim.Pool, c Claim, taken []sim.GPU, node int) float64,
) Placement {
	return Placement{Name: name, Find: func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
		alloc := make([]sim.GPU, 0, c.GPUs)
		for range c.GPUs {
			best, most := -1, 0.0
			for n := range v.Cluster().Nodes {
				if pool.OnNode(n) == 0 || !c.accepts(v, n) || filter != nil && !filter(v, c, n) {
					continue
				}
				if s := score(v, pool, c, alloc, n); best < 0 || s > most {
					best, most = n, s
				}
			}
			if best < 0 {
				pool.Release(alloc)
				return nil
			}
			alloc = pool.Pick(alloc, best, 1)
		}
		return alloc
	}}
}
