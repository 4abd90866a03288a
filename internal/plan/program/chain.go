package program

import "math"

// minChainMessage is the size in bytes below which messages would keep the CPUs busier than a fast link.
const minChainMessage = 32 << 10

// ChainMessage returns the size in bytes of the messages in which the given bytes pass fastest along a chain of
// hops. Sending and receiving one message takes as long as messageCost bytes take on a link. If the size does not
// matter, ChainMessage returns math.MaxInt.
//
// Each host receives a whole message before it forwards it, so the last link starts hops-1 messages later than the
// first. With messages of m bytes, the chain thus takes as long as so many bytes on one link:
//
//	bytes + (hops-1)·m + (bytes/m)·messageCost
//
// That is least if the last two terms are equal.
func ChainMessage(bytes, hops, messageCost int) int {
	if hops < 2 || messageCost == 0 {
		return math.MaxInt
	}

	// IEEE 754 specifies these operations exactly, so ranks on different architectures agree on the result.
	best := math.Sqrt(float64(bytes/(hops-1)) * float64(messageCost))
	return max(int(best), minChainMessage)
}
