package policy

import "github.com/ringo-ccl/ringo/sim"

// Scored places rank by rank, as kube-scheduler places pods: on the node with the highest score among those that pass the filter and have
// a free GPU; the first of equals. taken are the ranks that have their places. If a rank has no node, none is placed.
func Scored(name string, filter func(v *sim.View, c Claim, node int) bool, score func(v *sim.View, pool *sim.Pool, c Claim, taken []sim.GPU, node int) float64) Placement {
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
