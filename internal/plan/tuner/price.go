package tuner

import "slices"

// Estimate returns the time in nanoseconds of an algorithm that [Profile.Choose] has selected for
// the same group, possibly under another profile. q.Network must be set.
func (p *Profile) Estimate(q *Query, name string) int64 {
	a := &algorithms[slices.IndexFunc(algorithms, func(a algorithm) bool { return a.name == name })]
	return newEstimate(p, q).cost(a, q.Network.transferTime(q, name))
}
