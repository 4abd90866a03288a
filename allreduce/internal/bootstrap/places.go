package bootstrap

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// placeRanks returns the place of each rank, given the sets of ranks that can share memory.
//
// Places determine the order of reductions, so they must not depend on binding (ADR 64). They are those
// that a launcher gives the ranks of a host if it binds them to consecutive cores. Another binding costs
// only time.
func placeRanks(members []member, sets [][]int) []schedule.Place {
	places := make([]schedule.Place, len(members))
	for _, ranks := range sets {
		cores := placesOfCores(members[ranks[0]].CPUs.Caches, len(ranks))
		if len(cores) == 0 {
			continue // the layout is unknown, so the ranks count as sharing a cache
		}

		// With more ranks than cores, consecutive ones take the hardware threads of a core.
		for i, rank := range ranks {
			places[rank] = cores[i*len(cores)/len(ranks)]
		}
	}
	return places
}

// placesOfCores returns the places of the first cores of a machine, up to limit.
func placesOfCores(caches []hostinfo.Cache, limit int) []schedule.Place {
	var cores []schedule.Place
	for i, cache := range caches {
		for range min(cache.Cores, limit-len(cores)) {
			cores = append(cores, schedule.Place{Socket: cache.Socket, Cache: i})
		}
	}
	return cores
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
