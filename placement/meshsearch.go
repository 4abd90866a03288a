package placement

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
)

const (
	// searchEffort limits how many group members a search examines in total, over all the swaps that it tries.
	// The search then takes about 0.2 s on one core.
	searchEffort = 20_000_000

	// swapsPerPair is how often an attempt tries to swap each pair of positions, if the effort allows it.
	swapsPerPair = 20

	// attemptsPerRank keeps a small mesh from using the whole effort.
	attemptsPerRank = 3

	// weightScale is the weight of the heaviest dimension. Integer weights make the result the same on
	// all CPUs.
	weightScale = 1 << 30
)

// A meshCost measures how much traffic an assignment of ranks to positions sends between domains. Its unit is
// the crossing, which is one flow of data that leaves a domain. Costs are compared lexicographically, and
// lower is better. For a mesh of n dimensions, a cost has n+1 elements:
//
//   - If the dimensions have Bytes, element 0 is the weighted sum of their crossings, and the next n-1
//     stay zero. Otherwise each dimension has an element of its own, the last dimension first.
//   - Element n breaks ties.
type meshCost []int64

// A costTerm adds the crossings of one dimension to an element of a meshCost.
type costTerm struct {
	dimension int
	pattern   Pattern
	weight    int64
	element   int
}

// A meshSearch assigns ranks to the positions of a mesh. The problem contains bin packing, so it is NP-hard.
type meshSearch struct {
	mesh    Mesh
	ring    []int   // the ranks, with those of each domain adjacent
	domains [][]int // by level, innermost first, and rank
	terms   []costTerm
	members []int // scratch space of crossings, by domain; all zero between calls
}

func newMeshSearch(m Mesh, locations []string) *meshSearch {
	return &meshSearch{
		mesh:    m,
		ring:    OrderLocations(locations),
		domains: distinctLevels(locations),
		terms:   costTerms(m),
		members: make([]int, len(locations)),
	}
}

// distinctLevels returns the domain of each rank at each level that matters for an assignment, innermost
// first. It omits a level if all ranks share one domain or if each rank has its own, because all assignments
// are then equal at that level. It also omits a level that divides the ranks exactly as the next outer one
// does.
func distinctLevels(locations []string) [][]int {
	var levels [][]int
	outerDomains := 1
	for _, domains := range numberDomains(locations) {
		count := slices.Max(domains) + 1
		if count > outerDomains && count < len(locations) {
			levels = append(levels, domains)
		}
		outerDomains = count
	}

	slices.Reverse(levels)
	return levels
}

// costTerms returns two terms for each dimension of m: one for its traffic, and one that breaks ties.
func costTerms(m Mesh) []costTerm {
	heaviest := slices.MaxFunc(m, func(a, b Dimension) int { return cmp.Compare(a.Bytes, b.Bytes) }).Bytes

	var terms []costTerm
	for i, d := range m {
		term := costTerm{dimension: i, pattern: d.Pattern}
		if heaviest == 0 { // without Bytes, a dimension takes precedence over all earlier ones
			term.weight = 1
			term.element = len(m) - 1 - i
		} else {
			share := d.Bytes / heaviest
			if d.Pattern == AllToAll {
				share /= float64(d.Size) // each peer receives one block
			}
			term.weight = int64(math.Ceil(share * weightScale))
		}
		terms = append(terms, term)
	}

	// Among equal assignments, prefer those that keep adjacent coordinates together. This serves a
	// pipeline whose Pattern is not set.
	for i := range m {
		terms = append(terms, costTerm{dimension: i, pattern: Pipeline, weight: 1, element: len(m)})
	}
	return terms
}

// best returns the cheapest assignment that it finds. Of equal ones, it returns the one found first.
func (s *meshSearch) best() []int {
	best := sequence(len(s.ring))
	if len(s.domains) == 0 {
		return best
	}

	bestCost := s.cost(best)
	consider := func(assignment []int) {
		if cost := s.cost(assignment); slices.Compare(cost, bestCost) < 0 {
			best = assignment
			bestCost = cost
		}
	}

	// Putting the heaviest dimension innermost is not always best, because the sizes and patterns of the
	// dimensions matter too. So start once with each dimension innermost.
	var starts [][]int
	for _, nesting := range s.nestings() {
		start := s.pack(nesting)
		starts = append(starts, start)
		consider(start)
	}

	// Improve the starting assignments, best first. For a large mesh, the budget allows only one short attempt.
	// For a small one, it allows attempts from all starts, and then from random assignments.
	slices.SortStableFunc(starts, func(a, b []int) int { return slices.Compare(s.cost(a), s.cost(b)) })
	attempts, swaps := s.budget()
	random := rand.New(rand.NewPCG(0, 0))
	for attempt := range attempts {
		if attempt == len(starts) {
			starts = append(starts, random.Perm(len(best)))
		}
		consider(s.improve(starts[attempt], swaps, random))
	}
	return best
}

// budget divides searchEffort into attempts, each of which tries the returned number of swaps.
func (s *meshSearch) budget() (attempts, swaps int) {
	visitsPerSwap := 0
	for _, term := range s.terms {
		const groups = 4 // of both positions, before and after the swap
		visitsPerSwap += groups * s.mesh[term.dimension].Size * len(s.domains)
	}

	ranks := len(s.ring)
	affordable := searchEffort / visitsPerSwap
	swaps = int(min(swapsPerPair*int64(ranks)*int64(ranks-1)/2, int64(affordable)))
	if swaps == 0 {
		return 0, 0
	}
	return min(affordable/swaps, attemptsPerRank*ranks), swaps
}

// nestings returns the orders in which pack may nest the dimensions, innermost first. Each dimension is
// innermost in one of them, followed by the others from the heaviest to the lightest.
func (s *meshSearch) nestings() [][]int {
	byWeight := sequence(len(s.mesh))
	slices.Reverse(byWeight) // of dimensions with equal Bytes, the later one comes first
	slices.SortStableFunc(byWeight, func(a, b int) int { return cmp.Compare(s.mesh[b].Bytes, s.mesh[a].Bytes) })

	var nestings [][]int
	for i, innermost := range byWeight {
		nestings = append(nestings, slices.Concat([]int{innermost}, byWeight[:i], byWeight[i+1:]))
	}
	return nestings
}

// pack forms the groups of the first dimension of nesting from close ranks, combines close groups along
// the second dimension, and so on.
func (s *meshSearch) pack(nesting []int) []int {
	units := slices.Collect(slices.Chunk(s.ring, 1))
	for _, dimension := range nesting {
		units = s.combine(units, s.mesh[dimension].Size)
	}
	packed := units[0]

	// In packed, the first dimension of nesting changes fastest.
	assignment := make([]int, len(packed))
	for i, rank := range packed {
		position := 0
		for _, dimension := range nesting {
			size := s.mesh[dimension].Size
			position += i % size * s.mesh.stride(dimension)
			i /= size
		}
		assignment[position] = rank
	}
	return assignment
}

// combine joins units, which are lists of ranks, into larger units that consist of size of them each. It
// joins units that are close together, where a unit counts as being at its first rank. The argument and the
// result are in ring order.
//
// For example, let size be 2, and let two nodes of one rack have three units each. Each node joins two of its
// own units, and the rack joins the two that are left over.
func (s *meshSearch) combine(units [][]int, size int) [][]int {
	startingAt := make([][]int, len(s.ring)) // the results, by first rank
	wholeCluster := make([]int, len(s.ring)) // a level with all ranks in domain 0
	for _, domains := range slices.Concat(s.domains, [][]int{wholeCluster}) {
		var complete [][]int
		complete, units = combineWithin(domains, units, size)
		for _, result := range complete {
			startingAt[result[0]] = result
		}
	}

	var results [][]int
	for _, rank := range s.ring {
		if startingAt[rank] != nil {
			results = append(results, startingAt[rank])
		}
	}
	return results
}

// combineWithin does the work of combine for one level, whose domain of each rank is in domains. Within each
// domain, it joins as many sets of size units as it can. It also returns the units that are left over, in
// their original order. leftOver reuses the memory of units.
func combineWithin(domains []int, units [][]int, size int) (complete, leftOver [][]int) {
	waiting := map[int][][]int{}       // by domain
	used := make([]bool, len(domains)) // by rank
	for _, unit := range units {
		domain := domains[unit[0]]
		waiting[domain] = append(waiting[domain], unit)
		if len(waiting[domain]) < size {
			continue
		}

		result := slices.Concat(waiting[domain]...)
		complete = append(complete, result)
		for _, rank := range result {
			used[rank] = true
		}
		delete(waiting, domain)
	}
	return complete, slices.DeleteFunc(units, func(unit []int) bool { return used[unit[0]] })
}

// improve tries random swaps of two ranks, and returns the best assignment that it passes.
//
// It accepts a swap if the result is no worse than the current assignment or than that of a fixed number
// of swaps ago (E. Burke and Y. Bykov, "The late acceptance hill-climbing heuristic", 2017). Unlike
// simulated annealing, this only compares costs, so it needs no temperature to suit the weights.
func (s *meshSearch) improve(start []int, swaps int, random *rand.Rand) []int {
	current := slices.Clone(start)
	cost := s.cost(current)
	best := slices.Clone(current)
	bestCost := slices.Clone(cost)

	// history holds the costs of earlier assignments. Its initial entries accept any value of the tie-breaker,
	// so that the search can move away from the start even if every swap makes that value worse.
	const swapsPerEntry = 200
	history := make([]meshCost, swaps/swapsPerEntry+1)
	for i := range history {
		history[i] = s.tolerance(cost)
	}

	trial := slices.Clone(cost)
	for i := range swaps {
		a := random.IntN(len(current))
		b := random.IntN(len(current))
		if s.domains[0][current[a]] == s.domains[0][current[b]] {
			continue // a swap within an innermost domain changes no crossing
		}

		// Only the groups of a and b change, so replace their share of the cost.
		copy(trial, cost)
		s.addPair(trial, -1, current, a, b)
		current[a], current[b] = current[b], current[a]
		s.addPair(trial, 1, current, a, b)

		earlier := history[i%len(history)] // a ring buffer; the entry is replaced below
		if slices.Compare(trial, cost) <= 0 || slices.Compare(trial, earlier) <= 0 {
			copy(cost, trial)
		} else {
			current[a], current[b] = current[b], current[a] // undo the swap
		}
		copy(earlier, cost)

		if slices.Compare(cost, bestCost) < 0 {
			copy(best, current)
			copy(bestCost, cost)
		}
	}
	return best
}

// tolerance returns a copy of cost whose tie-breaking element has the largest possible value.
func (s *meshSearch) tolerance(cost meshCost) meshCost {
	tolerated := slices.Clone(cost)
	tolerated[len(s.mesh)] = math.MaxInt64
	return tolerated
}

// cost returns the cost of an assignment.
func (s *meshSearch) cost(assignment []int) meshCost {
	cost := make(meshCost, len(s.mesh)+1)
	for _, term := range s.terms {
		for position := range assignment {
			if s.mesh.coordinate(position, term.dimension) == 0 {
				cost[term.element] += term.weight * s.crossings(term, assignment, position)
			}
		}
	}
	return cost
}

// addPair adds to cost the share of the groups that contain position a or b, times sign.
func (s *meshSearch) addPair(cost meshCost, sign int64, assignment []int, a, b int) {
	for _, term := range s.terms {
		first := s.mesh.Origin(a, term.dimension)
		second := s.mesh.Origin(b, term.dimension)

		crossings := s.crossings(term, assignment, first)
		if second != first {
			crossings += s.crossings(term, assignment, second)
		}
		cost[term.element] += sign * term.weight * crossings
	}
}

// crossings returns how many flows of the group at origin leave a domain, summed over the levels.
func (s *meshSearch) crossings(term costTerm, assignment []int, origin int) int64 {
	size := s.mesh[term.dimension].Size
	stride := s.mesh.stride(term.dimension)
	end := origin + size*stride

	flows := 0
	for _, domains := range s.domains {
		if term.pattern == Pipeline {
			for position := origin + stride; position < end; position += stride {
				if domains[assignment[position]] != domains[assignment[position-stride]] {
					flows += 2 // activations and their gradients
				}
			}
			continue
		}

		for position := origin; position < end; position += stride {
			s.members[domains[assignment[position]]]++
		}
		for position := origin; position < end; position += stride {
			inside := &s.members[domains[assignment[position]]]
			flows += leavingFlows(term.pattern, *inside, size-*inside)
			*inside = 0 // counts the domain once
		}
	}
	return int64(flows)
}

// leavingFlows returns the flows from a domain, given how many members of a group are inside and outside.
func leavingFlows(pattern Pattern, inside, outside int) int {
	if pattern == AllToAll {
		return inside * outside
	}
	return min(inside, outside, 1)
}
