package placement

import (
	"cmp"
	"fmt"
	"slices"
)

// Best returns the placement with the highest predicted throughput. It selects the innermost level
// that can hold the job and, at that level, the domain with the fewest slots left over (best fit).
// An elastic job (see Job.Min) gets the rank count that maximizes ranks × steps per second. The
// ranks of each domain are consecutive, so rank order is an optimal ring order.
//
// free[i] is the number of free slots on t.Nodes()[i]; nil means that all slots are free. If the
// job does not fit, Best returns a [*CapacityError].
func Best(t *Topology, free []int, j *Job) (Placement, error) {
	s, err := newSearch(t, free, j)
	if err != nil {
		return nil, err
	}
	best := struct {
		rate         float64 // ranks × steps per second
		level, ranks int
	}{}
	for level := range s.outermost + 1 {
		limit := min(j.Ranks, slices.Max(s.capacity[level])) / s.segment * s.segment
		for ranks := limit; ranks >= j.minRanks() && ranks > 0; ranks -= s.segment {
			rate := float64(ranks) / max(j.StepTime(t.idealAllReduce(level, ranks, j.Bytes)), 1e-12)
			if best.ranks == 0 || rate > best.rate*(1+1e-9) {
				best.rate, best.level, best.ranks = rate, level, ranks
			}
		}
	}
	if best.ranks == 0 {
		return nil, &CapacityError{Ranks: j.minRanks(), Capacity: slices.Max(s.capacity[s.outermost]), Level: t.levels[s.outermost].Name}
	}
	p := make(Placement, 0, best.ranks)
	all := make([]int, len(t.nodes))
	for n := range all {
		all[n] = n
	}
	domain := s.bestFit(best.level, best.ranks)
	nodes := slices.DeleteFunc(all, func(n int) bool { return int(t.domains[best.level][n]) != domain })
	return s.fill(p, nodes, best.level, best.ranks), nil
}

// CapacityError reports that no allowed domain has enough free slots for a job.
type CapacityError struct {
	Ranks    int    // minimum number of ranks that the job needs
	Capacity int    // most usable slots in any one domain of Level
	Level    string // outermost level that the job may span
}

func (e *CapacityError) Error() string {
	return fmt.Sprintf("placement: job needs %d slots in one %s, but at most %d are available", e.Ranks, e.Level, e.Capacity)
}

// search holds a job's constraints and the capacity available to it.
type search struct {
	t         *Topology
	segment   int     // ranks per segment, at least 1
	outermost int     // outermost level that the job may span
	capacity  [][]int // usable slots by level and domain
}

func newSearch(t *Topology, free []int, j *Job) (*search, error) {
	if err := j.Validate(); err != nil {
		return nil, err
	}
	s := &search{t: t, segment: max(j.Segment, 1), outermost: len(t.levels) - 1}
	segmentLevel := 0
	var err error
	if j.Require != "" {
		if s.outermost, err = t.Level(j.Require); err != nil {
			return nil, err
		}
	}
	if j.SegmentIn != "" {
		if segmentLevel, err = t.Level(j.SegmentIn); err != nil {
			return nil, err
		}
	}
	if free != nil && len(free) != len(t.nodes) {
		return nil, fmt.Errorf("placement: free has %d elements, want %d (one per node)", len(free), len(t.nodes))
	}
	s.capacity = make([][]int, len(t.levels))
	for level := range s.capacity {
		s.capacity[level] = make([]int, t.counts[level])
	}
	for n, node := range t.nodes {
		slots := node.Slots
		if free != nil {
			slots = max(free[n], 0)
		}
		for level := range segmentLevel + 1 {
			s.capacity[level][t.domains[level][n]] += slots
		}
	}
	for d, slots := range s.capacity[segmentLevel] {
		s.capacity[segmentLevel][d] = slots / s.segment * s.segment
	}
	counted := make([]bool, t.counts[segmentLevel])
	for n := range t.nodes {
		d := t.domains[segmentLevel][n]
		for level := segmentLevel + 1; level < len(t.levels) && !counted[d]; level++ {
			s.capacity[level][t.domains[level][n]] += s.capacity[segmentLevel][d]
		}
		counted[d] = true
	}
	return s, nil
}

// bestFit returns the domain of level with the smallest capacity that is at least ranks.
func (s *search) bestFit(level, ranks int) int {
	best := -1
	for d, capacity := range s.capacity[level] {
		if capacity >= ranks && (best < 0 || capacity < s.capacity[level][best]) {
			best = d
		}
	}
	return best
}

// fill appends ranks to p, placing them on nodes, which form one domain of level. It fills the
// largest subdomains first and uses best fit once the remaining ranks fit in a single subdomain.
func (s *search) fill(p Placement, nodes []int, level, ranks int) Placement {
	if level == 0 {
		return append(p, slices.Repeat(nodes[:1], ranks)...)
	}
	level--
	within := map[int32][]int{} // nodes by domain
	var domains []int32
	for _, n := range nodes {
		d := s.t.domains[level][n]
		if within[d] == nil {
			domains = append(domains, d)
		}
		within[d] = append(within[d], n)
	}
	slices.SortStableFunc(domains, func(a, b int32) int { return cmp.Compare(s.capacity[level][b], s.capacity[level][a]) })
	for len(domains) > 0 && ranks > 0 {
		next := 0 // best fit if any domain is large enough, otherwise the largest
		for i, d := range domains {
			if capacity := s.capacity[level][d]; capacity >= ranks && capacity < s.capacity[level][domains[next]] {
				next = i
			}
		}
		assigned := min(s.capacity[level][domains[next]], ranks)
		p = s.fill(p, within[domains[next]], level, assigned)
		ranks -= assigned
		domains = slices.Delete(domains, next, next+1)
	}
	return p
}
