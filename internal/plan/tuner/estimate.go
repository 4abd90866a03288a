package tuner

import (
	"math/bits"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/program"
)

// An estimate computes the time of each algorithm for one query. All times are in nanoseconds.
type estimate struct {
	p         *Profile
	q         *Query
	n         int64 // total size in bytes
	ranks     int64
	hosts     int64
	local     int64 // ranks on the largest host
	link      Link  // between two ranks
	networkNS int64 // time that the slowest link needs for the current algorithm
	load      int64 // ranks per CPU in sixteenths, at least 16
	multiHost bool
}

func newEstimate(p *Profile, q *Query) *estimate {
	e := &estimate{p: p, q: q, n: int64(q.Bytes), ranks: int64(q.Ranks), hosts: int64(max(len(q.Hosts), 1)), link: p.Loopback}
	e.local = e.ranks
	if e.multiHost = len(q.Hosts) > 1; e.multiHost {
		e.local = int64(slices.Max(q.Hosts))
		e.link = q.Network.link
	}
	e.load = max(16, 16*e.local/int64(p.Cores))
	return e
}

// cost returns the estimated time of a, whose slowest link is busy for networkNS.
func (e *estimate) cost(a *algorithm, networkNS int64) int64 {
	q := e.q
	e.n, e.networkNS = int64(q.Bytes), networkNS
	if !q.widens(a.name) {
		return a.cost(e)
	}
	e.n = int64(q.PartialBytes)
	if q.Collective.ReplicatesReduction() && a.name != Direct && a.name != Flat && a.name != RecursiveDoubling {
		e.n = int64(q.Bytes+q.PartialBytes) / 2 // half of the messages carry results
	}
	if a.multiHost && q.Shared { // the conversion replaces a copy into shared memory
		return a.cost(e)
	}
	return a.cost(e) + e.reduceTime(int64(q.Bytes+q.PartialBytes)) // conversion in both directions
}

// Depth returns the number of sub-chunks to keep in flight per connection, given the number of
// ranks on each host. A depth of 4 absorbs brief delays of a rank. If CPUs are oversubscribed, a
// depth of 2 is faster because it causes fewer cache misses.
func (p *Profile) Depth(hosts []int) int {
	if slices.Max(hosts) > p.Cores {
		return 2
	}
	return 4
}

// cpuTime scales ns of CPU work by the oversubscription factor.
func (e *estimate) cpuTime(ns int64) int64 { return ns * e.load / 16 }

// roundLatency returns the fixed cost of a round in which every rank sends and receives the given
// number of messages. With oversubscription, a message also waits for its receiver to be scheduled,
// and concurrent messages cost twice as much because the receiver polls for them repeatedly.
func (e *estimate) roundLatency(messages int64) int64 {
	if e.oversubscribed() && messages > 1 {
		messages *= 2
	}
	return e.cpuTime(e.link.LatencyNS + 2*messages*e.link.MessageNS)
}

// fingerprintTime returns the cost per partner of exchanging fingerprints in separate messages: a send,
// a receive and a poll. The flat algorithm avoids it for small messages.
func (e *estimate) fingerprintTime() int64 { return e.cpuTime(3 * e.link.MessageNS) }

// hopLatency returns the fixed cost of one message while most other ranks are idle, which limits
// the effect of oversubscription.
func (e *estimate) hopLatency() int64 {
	return (e.link.LatencyNS + 2*e.link.MessageNS) * min(e.load, 40) / 16
}

// oversubscribed reports whether a host has more ranks than CPUs.
func (e *estimate) oversubscribed() bool { return e.load > 16 }

// copyTime returns the CPU time for every rank to send the given bytes.
func (e *estimate) copyTime(bytes int64) int64 {
	return e.cpuTime(psToNS(bytes, e.p.Loopback.PSPerByte))
}

// transferTime returns the time for all messages of the algorithm, if each rank sends the given bytes.
func (e *estimate) transferTime(bytes int64) int64 { return max(e.copyTime(bytes), e.networkNS) }

// hopTime returns the transfer time of a single message.
func (e *estimate) hopTime(bytes int64) int64 {
	return max(e.copyTime(bytes), e.q.Network.crossingTime(bytes))
}

func (e *estimate) reduceTime(bytes int64) int64 {
	return e.cpuTime(psToNS(bytes, e.p.ReducePSPerByte))
}

// psToNS returns bytes × ps in nanoseconds, without overflow in the intermediate product.
func psToNS(bytes, ps int64) int64 { return bytes/1000*ps + bytes%1000*ps/1000 }

// rounds returns ceil(log2(ranks)).
func rounds(ranks int64) int64 { return int64(bits.Len64(uint64(ranks - 1))) }

// remoteBytes returns n × (ranks-1) / ranks, the size of the other ranks' blocks.
func (e *estimate) remoteBytes() int64 { return e.n / e.ranks * (e.ranks - 1) }

func (e *estimate) direct() int64 {
	shared := e.p.Shared
	return 2*(shared.LatencyNS+e.cpuTime(shared.MessageNS)) + e.cpuTime(psToNS(2*e.n, shared.PSPerByte))
}

func (e *estimate) flat() int64 { return e.exchange(e.q.usesBruck()) }

// exchange estimates one exchange among all ranks, either direct or with a Bruck allgather.
func (e *estimate) exchange(bruck bool) int64 {
	others := e.ranks - 1
	perPeer := e.n
	if e.q.Collective.HasBlocks() {
		perPeer = e.n / e.ranks
	}
	if bruck {
		return rounds(e.ranks)*e.roundLatency(1) +
			e.transferTime(forwardingCost*others*perPeer) +
			e.reduceTimeIfAny(others*perPeer)
	}
	return e.roundLatency(others) +
		e.transferTime(e.withCachePenalty(others*perPeer)) +
		e.reduceTimeIfAny(others*perPeer)
}

// cacheLimit is the number of bytes that an oversubscribed rank can exchange with all peers at once
// before the socket buffers exceed the CPU caches.
const cacheLimit = 64 << 10

// withCachePenalty returns the effective size of an exchange with all peers at once.
func (e *estimate) withCachePenalty(bytes int64) int64 {
	if e.oversubscribed() && bytes > cacheLimit {
		return bytes + bytes*(e.ranks-2)/2
	}
	return bytes
}

// reduceTimeIfAny is like reduceTime, but returns 0 for collectives that only move data.
func (e *estimate) reduceTimeIfAny(bytes int64) int64 {
	if !e.q.Collective.Reduces() {
		return 0
	}
	return e.reduceTime(bytes)
}

// forwardingCost is the relative cost per byte of data that intermediate ranks forward.
const forwardingCost = 3

// usesBruck reports whether the flat algorithm runs q as a Bruck allgather.
func (q *Query) usesBruck() bool {
	perPeer := q.Bytes
	if q.Prescaled {
		perPeer = max(perPeer, q.PartialBytes)
	}
	if q.Collective.ReplicatesBlocks() {
		perPeer /= q.Ranks
	}
	return program.UsesBruck(q.Collective, q.Ranks, perPeer, q.Uneven)
}

// twoPhase reports whether the collective consists of a reduce-scatter and a gather or allgather.
func (e *estimate) twoPhase() bool { return e.q.Collective.Reduces() && !e.q.Collective.HasBlocks() }

func (e *estimate) pairwise() int64 {
	if !e.twoPhase() {
		if e.multiHost {
			return e.exchange(false)
		}
		return e.flat() // the tie goes to flat, which has the eager protocol
	}
	return 2*e.roundLatency(e.ranks-1) +
		e.transferTime(e.withCachePenalty(2*e.remoteBytes())) +
		e.reduceTime(e.remoteBytes())
}

func (e *estimate) recursiveDoubling() int64 {
	k := rounds(e.ranks)
	return k*(e.roundLatency(1)+e.fingerprintTime()) + e.transferTime(k*e.n) + e.reduceTime(k*e.n) + e.remainderTime()
}

func (e *estimate) halvingDoubling() int64 {
	transfer := e.transferTime(2 * e.remoteBytes())
	if e.multiHost { // the NIC is idle during the rounds within a host
		transfer += e.copyTime(2 * e.n / e.local * (e.local - 1))
		// It is also idle for about one message at each change of partner.
		transfer += (rounds(e.hosts) - 1) * e.hopTime(min(e.n/e.ranks, 128<<10))
	}
	return rounds(e.ranks)*(2*e.roundLatency(1)+e.fingerprintTime()) + max(transfer, e.queuingDelay()) +
		e.reduceTime(e.remoteBytes()) + e.remainderTime()
}

// queuingDelay returns the time that halving-doubling waits for flow control. It sends one message
// per block, and only Depth of them are in flight at a time.
func (e *estimate) queuingDelay() (ns int64) {
	if !e.multiHost {
		return 0
	}
	depth := int64(e.p.Depth(e.q.Hosts))
	for messages := int64(1); messages < e.ranks; messages *= 2 {
		ns += (messages - 1) / depth * e.link.LatencyNS
	}
	return ns
}

// remainderTime returns the extra time if the world size is not a power of two. Each excess rank
// sends its whole input to a neighbor and receives the result from it.
func (e *estimate) remainderTime() int64 {
	if e.ranks&(e.ranks-1) == 0 {
		return 0
	}
	// networkNS includes one of the two messages.
	return 2*e.roundLatency(1) + max(e.copyTime(2*e.n), e.hopTime(e.n)) + e.reduceTime(e.n)
}

func (e *estimate) ring() int64 {
	if e.q.Collective.Rooted() { // the second phase is a single hop to the root
		return e.ranks*e.roundLatency(1) + e.roundLatency(e.ranks-1) +
			e.transferTime(2*e.remoteBytes()) +
			e.reduceTime(e.remoteBytes())
	}
	if !e.twoPhase() {
		return (e.ranks-1)*e.roundLatency(1) +
			e.transferTime(e.remoteBytes()) +
			e.reduceTimeIfAny(e.remoteBytes())
	}
	return 2*(e.ranks-1)*e.roundLatency(1) +
		e.transferTime(2*e.remoteBytes()) +
		e.reduceTime(e.remoteBytes())
}

func (e *estimate) chain() int64 {
	c := e.q.Collective
	if c.Reduces() && c.HasBlocks() { // the last rank scatters the result
		return e.ranks*e.roundLatency(1) +
			e.transferTime(e.n+e.remoteBytes()) +
			e.reduceTime(e.remoteBytes())
	}
	if c.Rooted() || c.NumInputs(0, e.q.Ranks) < e.q.Ranks { // a single pass along the chain
		return e.ranks*e.hopLatency() + e.transferTime(e.n) + e.reduceTime(e.remoteBytes())
	}
	moved := 2 * e.n        // over the busiest links
	if e.oversubscribed() { // total work matters, and the ends of the chain send less
		moved = 2 * e.remoteBytes()
	}
	fill := int64(0)
	if e.multiHost { // the network is idle while the first chunk passes through a host
		fill = 2 * (e.ranks - e.hosts) * e.copyTime(min(e.n/4, treeChunk))
	}
	return 2*(e.ranks-1)*e.hopLatency() + fill + e.transferTime(moved) + e.reduceTime(e.remoteBytes())
}

// hierarchical estimates the rings or chains of hosts. The work within hosts overlaps with them,
// except for the first or last message of each phase.
func (e *estimate) hierarchical() int64 {
	phases, steps, message := int64(1), e.hosts, min(e.n/e.ranks, treeChunk)
	ns := (e.hosts - 1) * e.roundLatency(1)
	switch {
	case e.twoPhase():
		phases = 2
	case e.q.Collective.Rooted(): // the first message of every shard passes through all hosts
		steps, message = 1, min(e.n/e.local, 2*treeChunk)
		ns += (e.hosts - 2) * e.hopTime(message)
	}
	if !e.q.Shared {
		if e.local > 1 {
			ns += e.roundLatency(steps*(e.local-1)) + e.copyTime((e.local-1)*message)
		}
		return phases*ns + e.transferTime(phases*e.remoteBytes()) + e.reduceTimeIfAny(e.remoteBytes())
	}
	shared := e.p.Shared
	localTime := func(bytes int64) int64 { return e.cpuTime(psToNS(bytes, shared.PSPerByte)) }
	ns += shared.LatencyNS + e.cpuTime(steps*(e.local-1)*shared.MessageNS) + localTime((e.local-1)*message)
	return phases*ns + max(localTime(phases*e.n), e.networkNS)
}

func (e *estimate) binomial() int64 {
	k := rounds(e.ranks)
	if e.q.Collective.HasBlocks() { // the message size halves in each round
		return k*e.roundLatency(1) + e.transferTime(e.remoteBytes()*forwardingCost)
	}
	return k*e.roundLatency(1) + e.transferTime(k*e.n) + e.reduceTimeIfAny(k*e.n)
}

// treeChunk is the approximate size in bytes of a pipelined message in the double binary tree.
const treeChunk = 128 << 10

// doubleTree estimates a pipelined broadcast down both trees, preceded for AllReduce by a reduction
// up them.
func (e *estimate) doubleTree() int64 {
	phases, k := int64(1), rounds(e.ranks)
	if e.q.Collective.Reduces() {
		phases = 2
	}
	chunk := min(e.n/2, treeChunk)
	return phases*k*(e.roundLatency(2)+e.hopTime(chunk)) +
		e.transferTime(phases*e.n) +
		e.reduceTimeIfAny(e.n)
}

func (e *estimate) scatterAllGather() int64 {
	return e.roundLatency(e.ranks-1) + (e.ranks-1)*e.roundLatency(1) +
		e.transferTime(2*e.remoteBytes())
}
