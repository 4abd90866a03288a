package bootstrap

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// placeRanks returns the place of each rank, given the sets of ranks that can share memory.
//
// Places determine the order of reductions, so they must not depend on binding
// (docs/adr/reproducibility.md). They are those that a launcher gives the ranks of a host if it binds
// them to consecutive cores. Another binding costs only time.
func placeRanks(members []member, sets [][]int) []schedule.Place {
	places := make([]schedule.Place, len(members))
	for _, ranks := range sets {
		// If the caches are unknown, the ranks count as sharing one.
		caches := members[ranks[0]].CPUs.Caches
		for i, cache := range hostinfo.AssignCaches(caches, len(ranks)) {
			places[ranks[i]] = schedule.Place{Socket: caches[cache].Socket, Cache: cache}
		}
	}
	return places
}

// maxSharedRanks limits the ranks that share memory with each other, because the cost grows
// quadratically. A larger host is divided into sets that communicate like separate hosts.
const maxSharedRanks = 64

// partition divides each host into sets of at most maxSharedRanks ranks. It cuts between sockets if that
// suffices, and otherwise between caches or, as a last resort, between ranks.
func partition(hosts [][]int, places []schedule.Place) [][]int {
	keys := []func(rank int) int{
		func(rank int) int { return places[rank].Socket },
		func(rank int) int { return places[rank].Cache },
		func(rank int) int { return rank },
	}

	var sets [][]int
	for _, ranks := range hosts {
		sets = append(sets, cut(ranks, keys)...)
	}
	return sets
}

// cut divides ranks where the first key changes, and uses the further keys for parts that remain too large.
func cut(ranks []int, keys []func(rank int) int) [][]int {
	if !tooLarge(ranks) {
		return [][]int{ranks}
	}

	runs := runsOf(ranks, keys[0])
	if slices.ContainsFunc(runs, tooLarge) {
		var sets [][]int
		for _, run := range runs {
			sets = append(sets, cut(run, keys[1:])...)
		}
		return sets
	}

	// Deal the runs evenly to as few sets as possible. At worst, each set has one run.
	for count := (len(ranks) + maxSharedRanks - 1) / maxSharedRanks; ; count++ {
		sets := make([][]int, count)
		for i := range sets {
			lo, hi := len(runs)*i/count, len(runs)*(i+1)/count
			sets[i] = slices.Concat(runs[lo:hi]...)
		}
		if !slices.ContainsFunc(sets, tooLarge) {
			return sets
		}
	}
}

func tooLarge(ranks []int) bool { return len(ranks) > maxSharedRanks }

// runsOf divides ranks wherever the key changes.
func runsOf(ranks []int, key func(rank int) int) [][]int {
	var runs [][]int
	start := 0
	for end := 1; end <= len(ranks); end++ {
		if end == len(ranks) || key(ranks[end]) != key(ranks[start]) {
			runs = append(runs, ranks[start:end])
			start = end
		}
	}
	return runs
}
