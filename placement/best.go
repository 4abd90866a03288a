package placement

import (
	"cmp"
	"fmt"
	"slices"
)

// Best places a job where its steps take least: in the smallest domain that holds it, and among those in the one where
// least room is left over. free is how many ranks each node can take now; nil: all its slots. A job that can do with fewer
// ranks has as many as make it fastest. Ranks that follow one another are near each other, so the ring by rank is the best.
//
// It fails if there is no room, with a *NoRoomError.
func Best(t *Topology, free []int, j *Job) (Placement, error) {
	s, err := newSearch(t, free, j)
	if err != nil {
		return nil, err
	}
	best := struct {
		rate         float64 // steps per second, times ranks
		level, ranks int
	}{}
	for level := range s.outermost + 1 {
		for ranks := min(j.Ranks, slices.Max(s.capacity[level])) / s.segment * s.segment; ranks >= j.minRanks() && ranks > 0; ranks -= s.segment {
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
	return s.fill(p, slices.DeleteFunc(all, func(n int) bool { return int(t.domains[best.level][n]) != domain }), best.level, best.ranks), nil
}

// CapacityError says that a job fits nowhere now.
type CapacityError struct {
	Ranks    int    // that are needed at least
	Capacity int    // for how many there is room in one domain
	Level    string // of that level
}

func (e *CapacityError) Error() string {
	return fmt.Sprintf("placement: %d ranks need room in one %s, and the most that one has is for %d", e.Ranks, e.Level, e.Capacity)
}

// search is what Best knows.
type search struct {
	t         *Topology
	segment   int     // ranks that must stay together
	outermost int     // level that all ranks must share
	capacity  [][]int // by level and domain: how many ranks fit, in whole units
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
		return nil, fmt.Errorf("placement: free slots of %d nodes for a topology of %d", len(free), len(t.nodes))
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

// bestFit is the domain of that level that has room for so many ranks, and least beside them.
func (s *search) bestFit(level, ranks int) int {
	best := -1
	for d, capacity := range s.capacity[level] {
		if capacity >= ranks && (best < 0 || capacity < s.capacity[level][best]) {
			best = d
		}
	}
	return best
}

// fill puts ranks on nodes, which are a domain of that level: into the tightest domain within it that holds them all, or
// else into the largest, and the rest into others.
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
		next := 0 // the largest, or the tightest of those that are large enough; the first of equals
		for i, d := range domains {
			if capacity := s.capacity[level][d]; capacity >= ranks && capacity < s.capacity[level][domains[next]] {
				next = i
			}
		}
		here := min(s.capacity[level][domains[next]], ranks)
		p = s.fill(p, within[domains[next]], level, here)
		ranks -= here
		domains = slices.Delete(domains, next, next+1)
	}
	return p
}
