package placement

import (
	"cmp"
	"fmt"
	"slices"
)

// Best returns the placement among the [Candidates] that has the highest predicted throughput, which is the
// number of ranks times the steps per second. Its arguments and errors are those of Candidates.
func Best(t *Topology, free []int, j *Job) (Placement, error) {
	candidates, err := Candidates(t, free, j)
	if err != nil {
		return nil, err
	}

	const (
		minStepTime = 1e-12    // keeps the rate finite for a job without any cost
		margin      = 1 + 1e-9 // keeps rounding errors from overruling the order of the candidates
	)
	var best Placement
	highest := 0.0
	for _, p := range candidates {
		stepTime := j.StepTime(t.AllReduce(p, j).Seconds)
		rate := float64(len(p)) / max(stepTime, minStepTime)
		if best == nil || rate > highest*margin {
			best, highest = p, rate
		}
	}
	return best, nil
}

// Candidates returns a few distinct placements for j that are worth comparing. For a job of a fixed size,
// there are at most two:
//
//   - The first uses the fewest nodes, even if they are in different racks. It is omitted if it violates a
//     constraint of j or equals the second.
//   - The second lies within one domain of the innermost level that has room for the job, such as one rack,
//     even if that takes more nodes.
//
// If several domains have room, a candidate takes the one with the fewest slots left over (best fit). In each
// candidate, the ranks of a domain are consecutive.
//
// An elastic job (see Job.Min) gets such candidates for several sizes, smallest first: for each level, the
// largest size that fits in one of its domains.
//
// free[i] is the number of free slots on t.Nodes()[i]; nil means that all slots are free. If the
// job does not fit, Candidates returns a [*CapacityError].
func Candidates(t *Topology, free []int, j *Job) (candidates []Placement, err error) {
	s, err := newSearch(t, free, j)
	if err != nil {
		return nil, err
	}

	for _, ranks := range s.sizes(j) {
		onEmptiest, err := newSearch(t, emptiest(s.capacity[0], ranks), j)
		if err != nil {
			return nil, err
		}

		fewestNodes := onEmptiest.place(ranks) // nil if those nodes violate a constraint
		innermost := s.place(ranks)
		if fewestNodes != nil && !slices.Equal(fewestNodes, innermost) {
			candidates = append(candidates, fewestNodes)
		}
		candidates = append(candidates, innermost)
	}

	if candidates == nil {
		return nil, s.capacityError(j)
	}
	return candidates, nil
}

// emptiest returns a copy of free that keeps only the nodes with the most free slots, and has 0 for the
// others. A placement on the kept nodes thus needs few nodes. For example, with 8, 8, 4 and 2 free slots and
// 12 ranks, it keeps the two nodes with 8. The ranks must fit in free.
func emptiest(free []int, ranks int) []int {
	ascending := slices.Sorted(slices.Values(free))

	// Take nodes, starting with the most free slots, until the ranks fit. The last node taken sets the threshold
	// for keeping a node. The threshold never exceeds ranks, because all nodes that hold the whole job are
	// equally good.
	threshold := 0
	unplaced := ranks
	for i := len(ascending) - 1; unplaced > 0; i-- {
		threshold = min(ascending[i], ranks)
		unplaced -= ascending[i]
	}

	kept := make([]int, len(free))
	for n, slots := range free {
		if slots >= threshold {
			kept[n] = slots
		}
	}
	return kept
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

	s.countCapacity(free, segmentLevel)
	return s, nil
}

// countCapacity fills in s.capacity. From segmentLevel outward, only whole segments count.
func (s *search) countCapacity(free []int, segmentLevel int) {
	t := s.t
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
		s.capacity[segmentLevel][d] = s.wholeSegments(slots)
	}

	// Add the capacity of each domain of segmentLevel to the domains that enclose it. The loop finds these
	// through the domain's nodes, so it must skip all but the first node of each domain.
	counted := make([]bool, t.counts[segmentLevel])
	for n := range t.nodes {
		d := t.domains[segmentLevel][n]
		if counted[d] {
			continue
		}
		counted[d] = true
		for level := segmentLevel + 1; level < len(t.levels); level++ {
			s.capacity[level][t.domains[level][n]] += s.capacity[segmentLevel][d]
		}
	}
}

// wholeSegments rounds ranks down to a multiple of the segment size.
func (s *search) wholeSegments(ranks int) int { return ranks / s.segment * s.segment }

// capacityError compares the needs of j with the largest domain that it may use.
func (s *search) capacityError(j *Job) *CapacityError {
	return &CapacityError{
		Ranks:    j.minRanks(),
		Capacity: slices.Max(s.capacity[s.outermost]),
		Level:    s.t.levels[s.outermost].Name,
	}
}

// sizes returns the numbers of ranks that are worth trying for j, in ascending order and without duplicates.
// For each level, that is the largest size that j allows and that fits in one domain of the level.
func (s *search) sizes(j *Job) (sizes []int) {
	for _, capacity := range s.capacity[:s.outermost+1] {
		ranks := s.wholeSegments(min(j.Ranks, slices.Max(capacity)))
		if ranks >= j.minRanks() {
			sizes = append(sizes, ranks)
		}
	}
	return slices.Compact(sizes)
}

// place places ranks in the innermost allowed level that can hold them, or returns nil.
func (s *search) place(ranks int) Placement {
	for level := range s.outermost + 1 {
		domain := s.bestFit(level, ranks)
		if domain < 0 {
			continue
		}

		var nodes []int
		for n, d := range s.t.domains[level] {
			if int(d) == domain && s.capacity[0][n] > 0 {
				nodes = append(nodes, n)
			}
		}
		return s.fill(make(Placement, 0, ranks), nodes, level, ranks)
	}
	return nil
}

// bestFit returns the domain of level with the smallest capacity that is at least ranks, or -1. Of two equal
// domains, it takes the one whose enclosing domain has less capacity. For example, it prefers a free node in
// a busy rack to one in an empty rack, which keeps the empty rack available for a large job.
func (s *search) bestFit(level, ranks int) int {
	best := -1 // a node of the best domain
	for n, d := range s.t.domains[level] {
		if s.capacity[level][d] >= ranks && (best < 0 || s.tighter(level, n, best)) {
			best = n
		}
	}
	if best < 0 {
		return -1
	}
	return int(s.t.domains[level][best])
}

// tighter reports whether node u is in a domain with less capacity than node v. It compares their domains at
// the given level first, and moves outward while the capacities are equal.
func (s *search) tighter(level, u, v int) bool {
	for ; level < len(s.t.levels); level++ {
		capacity, domains := s.capacity[level], s.t.domains[level]
		if difference := capacity[domains[u]] - capacity[domains[v]]; difference != 0 {
			return difference < 0
		}
	}
	return false
}

// fill appends ranks to p, placing them on nodes, which form one domain of level. It fills the
// largest subdomains first and uses best fit once the remaining ranks fit in a single subdomain.
func (s *search) fill(p Placement, nodes []int, level, ranks int) Placement {
	if level == 0 {
		return append(p, slices.Repeat(nodes[:1], ranks)...)
	}

	inner := level - 1
	capacity := s.capacity[inner]

	within := map[int32][]int{} // nodes by subdomain
	var domains []int32
	for _, n := range nodes {
		d := s.t.domains[inner][n]
		if within[d] == nil {
			domains = append(domains, d)
		}
		within[d] = append(within[d], n)
	}
	slices.SortStableFunc(domains, func(a, b int32) int { return cmp.Compare(capacity[b], capacity[a]) })

	for len(domains) > 0 && ranks > 0 {
		next := 0 // best fit if any domain is large enough, otherwise the largest
		for i, d := range domains {
			if capacity[d] >= ranks && capacity[d] < capacity[domains[next]] {
				next = i
			}
		}

		assigned := min(capacity[domains[next]], ranks)
		p = s.fill(p, within[domains[next]], inner, assigned)
		ranks -= assigned
		domains = slices.Delete(domains, next, next+1)
	}
	return p
}
