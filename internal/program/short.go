package program

import "github.com/ringo-ccl/ringo/internal/schedule"

// MaxMeshRanks is the most ranks that are all connected with each other. Algorithms in which every rank sends to every other exist up to here.
const MaxMeshRanks = 32

const (
	// MaxEagerPayload is the longest payload in bytes that travels in one message with its fingerprint. Up to here the copy into that message
	// costs less than a message of its own does.
	MaxEagerPayload = 64<<10 - 64
	// MaxBruckBytes is how many bytes the contributions of many ranks may have together, to be passed on.
	MaxBruckBytes = 1<<20 - 128
)

// UsesBruck reports whether short contributions, of published bytes each, are passed on from rank to rank, in place of flat programs that
// send each to all who want it. It needs contributions that are equally long.
func UsesBruck(c schedule.Collective, ranks, inputSize int, uneven bool) bool {
	switch {
	case c.Rooted() || uneven:
		return false
	case ranks > MaxMeshRanks:
		return inputSize*ranks <= MaxBruckBytes
	}
	return ranks > 2 && ranks&(ranks-1) == 0 && inputSize*ranks/2 <= MaxEagerPayload
}
