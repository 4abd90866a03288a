package transporttest

import "github.com/ringo-ccl/ringo/transport"

// Faults selects the faults that [Faulty] injects. The zero value injects none.
//
// HoldPolls, OneAtATime and SpuriousWaitEvery stay within the transport contract.
type Faults struct {
	// HoldPolls delays every completion by this many calls to Poll.
	HoldPolls int
	// OneAtATime makes Poll return no more than one completion.
	OneAtATime bool
	// SpuriousWaitEvery, if positive, makes every nth Wait return immediately.
	SpuriousWaitEvery int
	// QueueFullEvery, if positive, rejects every nth post with ErrQueueFull, counting sends and
	// receives together. The next Wait returns immediately, since no request may be outstanding.
	QueueFullEvery int
	// LosePeerAt, if positive, makes the nth completion and all later ones on its connection fail
	// with ErrPeerLost. The peer sees a graceful close.
	LosePeerAt int
}

// Faulty returns a transport that wraps tr and injects faults. It takes ownership of tr and has a
// method Unwrap() transport.Transport that returns it.
func Faulty(tr transport.Transport, faults Faults) transport.Transport {
	return &faulty{Transport: tr, faults: faults, depth: tr.Caps().QueueDepth}
}
