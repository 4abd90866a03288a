package tuner

import (
	"math/bits"
	"slices"

	"github.com/ringo-ccl/ringo/internal/program"
)

// An estimate computes the time of each algorithm for one query. All times are in nanoseconds.
type estimate struct {
	p           *Profile
	q           *Query
	n           int64 // total size in bytes
	ranks       int64
	hosts       int64
	local       int64        // ranks on the largest host
	link        Link         // between two ranks
	bottlenecks []bottleneck // empty on a single host
	load        int64        // ranks per CPU in sixteenths, at least 16
	multiHost   bool
}

func newEstimate(p *Profile, q *Query) *estimate {
	e := &estimate{p: p, q: q, n: int64(q.Bytes), ranks: int64(q.Ranks), hosts: int64(max(len(q.Hosts), 1)), link: p.Loopback}
	e.local = e.ranks
	if e.multiHost = len(q.Hosts) > 1; e.multiHost {
		e.local = int64(slices.Max(q.Hosts))
		e.link, e.bottlenecks = p.network(q, e.hosts, e.local)
	}
	e.load = max(16, 16*e.local/int64(p.Cores))
	return e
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

// hopLatency returns the fixed cost of one message while most other ranks are idle, which limits
// the effect of oversubscription.
func (e *estimate) hopLatency() int64 {
	return (e.link.LatencyNS + 2*e.link.MessageNS) * min(e.load, 40) / 16
}

// oversubscribed reports whether a host has more ranks than CPUs.
func (e *estimate) oversubscribed() bool { return e.load > 16 }

// transferTime returns the time for every rank to send the given bytes. traffic returns the total
// bytes that cross a bottleneck.
func (e *estimate) transferTime(bytes int64, traffic func(b bottleneck) int64) int64 {
	return max(e.cpuTime(psToNS(bytes, e.p.Loopback.PSPerByte)), e.bottleneckTime(traffic))
}

// bottleneckTime returns the transfer time of the slowest bottleneck.
func (e *estimate) bottleneckTime(bytes func(b bottleneck) int64) (ns int64) {
	for _, b := range e.bottlenecks {
		ns = max(ns, psToNS(bytes(b), b.psPerByte))
	}
	return ns
}

// constant returns traffic that is equal at all bottlenecks, like that of a topology-aware ring.
func constant(bytes int64) func(bottleneck) int64 { return func(bottleneck) int64 { return bytes } }

// perExit returns the traffic of data that visits the ranks in rank order.
func perExit(bytes int64) func(bottleneck) int64 {
	return func(b bottleneck) int64 { return b.exits * bytes }
}

// meshTraffic returns the traffic when each sender in a domain sends perPeer bytes to every rank
// outside it.
func (e *estimate) meshTraffic(perPeer int64, senders func(b bottleneck) int64) func(bottleneck) int64 {
	return func(b bottleneck) int64 { return senders(b) * (e.ranks - b.ranks) * perPeer }
}

func allRanks(b bottleneck) int64 { return b.ranks }

// perRound returns the traffic when every rank sends the given bytes in each round that leaves its
// domain.
func perRound(bytes int64) func(bottleneck) int64 {
	return func(b bottleneck) int64 { return b.rounds * b.ranks * bytes }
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

func (e *estimate) flat() int64 {
	others := e.ranks - 1
	perPeer := e.n
	if e.q.Collective.HasBlocks() {
		perPeer = e.n / e.ranks
	}
	if e.q.usesBruck() {
		return rounds(e.ranks)*e.roundLatency(1) +
			e.transferTime(forwardingCost*others*perPeer, e.meshTraffic(perPeer, allRanks)) +
			e.reduceTimeIfAny(others*perPeer)
	}
	senders := allRanks
	if e.q.Collective.Rooted() {
		senders = constant(1)
	}
	return e.roundLatency(others) +
		e.transferTime(e.withCachePenalty(others*perPeer), e.meshTraffic(perPeer, senders)) +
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
	if q.Collective.HasBlocks() && !q.Collective.Reduces() {
		perPeer /= q.Ranks
	}
	return program.UsesBruck(q.Collective, q.Ranks, perPeer, q.Uneven)
}

// twoPhase reports whether the collective consists of a reduce-scatter and a gather or allgather.
func (e *estimate) twoPhase() bool { return e.q.Collective.Reduces() && !e.q.Collective.HasBlocks() }

func (e *estimate) pairwise() int64 {
	if !e.twoPhase() {
		return e.flat()
	}
	return 2*e.roundLatency(e.ranks-1) +
		e.transferTime(e.withCachePenalty(2*e.remoteBytes()), e.meshTraffic(2*(e.n/e.ranks), allRanks)) +
		e.reduceTime(e.remoteBytes())
}

func (e *estimate) recursiveDoubling() int64 {
	k := rounds(e.ranks)
	return k*e.roundLatency(1) + e.transferTime(k*e.n, perRound(e.n)) + e.reduceTime(k*e.n) + e.remainderTime()
}

func (e *estimate) halvingDoubling() int64 {
	transfer := e.transferTime(2*e.remoteBytes(), e.halvingTraffic)
	if e.multiHost { // the NIC is idle during the rounds within a host
		transfer += e.cpuTime(psToNS(2*e.n/e.local*(e.local-1), e.p.Loopback.PSPerByte))
	}
	return 2*rounds(e.ranks)*e.roundLatency(1) + max(transfer, e.queuingDelay()) +
		e.reduceTime(e.remoteBytes()) + e.remainderTime()
}

// halvingTraffic returns the bytes that halving-doubling sends through b. The largest messages go
// to the nearest partners, so they stay inside a domain whose size is a power of two. The boundary
// of any other domain can separate partners in every round.
func (e *estimate) halvingTraffic(b bottleneck) int64 {
	bytes := 2 * e.n / e.ranks * (e.ranks - b.ranks)
	if b.ranks&(b.ranks-1) != 0 {
		bytes += rounds(b.ranks) * e.n
	}
	return bytes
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
	return 2*e.roundLatency(1) + e.transferTime(2*e.n, e.remainderTraffic) + e.reduceTime(e.n)
}

// remainderTraffic returns the bytes that excess ranks send through b. At most one pair of
// neighbors spans an uplink.
func (e *estimate) remainderTraffic(b bottleneck) int64 {
	if b.nic {
		return b.ranks * e.n
	}
	return e.n
}

func (e *estimate) ring() int64 {
	if e.q.Collective.Rooted() { // the second phase is a single hop to the root
		return e.ranks*e.roundLatency(1) + e.roundLatency(e.ranks-1) +
			e.transferTime(2*e.remoteBytes(), constant(2*e.remoteBytes())) +
			e.reduceTime(e.remoteBytes())
	}
	if !e.twoPhase() {
		return (e.ranks-1)*e.roundLatency(1) +
			e.transferTime(e.remoteBytes(), constant(e.remoteBytes())) +
			e.reduceTimeIfAny(e.remoteBytes())
	}
	return 2*(e.ranks-1)*e.roundLatency(1) +
		e.transferTime(2*e.remoteBytes(), constant(2*e.remoteBytes())) +
		e.reduceTime(e.remoteBytes())
}

func (e *estimate) chain() int64 {
	c := e.q.Collective
	if c.Reduces() && c.HasBlocks() { // the last rank scatters the result
		return e.ranks*e.roundLatency(1) +
			e.transferTime(e.n+e.remoteBytes(), perExit(e.n+e.remoteBytes())) +
			e.reduceTime(e.remoteBytes())
	}
	if c.Rooted() || c.NumInputs(0, e.q.Ranks) < e.q.Ranks { // a single pass along the chain
		return e.ranks*e.hopLatency() + e.transferTime(e.n, perExit(e.n)) + e.reduceTime(e.remoteBytes())
	}
	moved := 2 * e.n        // over the busiest links
	if e.oversubscribed() { // total work matters, and the ends of the chain send less
		moved = 2 * e.remoteBytes()
	}
	return 2*(e.ranks-1)*e.hopLatency() + e.transferTime(moved, perExit(2*e.n)) + e.reduceTime(e.remoteBytes())
}

func (e *estimate) hierarchical() int64 {
	b := e.n / e.hosts * (e.hosts - 1)
	return e.direct() + 2*(e.hosts-1)*e.roundLatency(1) + e.bottleneckTime(constant(2*b))
}

func (e *estimate) hierarchicalOrdered() int64 {
	bytes := 2 * e.n
	if e.hosts == 2 {
		bytes = e.n
	}
	return e.direct() + 2*(e.hosts-1)*e.roundLatency(1) + e.bottleneckTime(perExit(bytes))
}

func (e *estimate) binomial() int64 {
	k := rounds(e.ranks)
	if e.q.Collective.HasBlocks() { // the message size halves in each round
		return k*e.roundLatency(1) + e.transferTime(e.remoteBytes()*forwardingCost, constant(e.remoteBytes()))
	}
	return k*e.roundLatency(1) + e.transferTime(k*e.n, perRound(e.n)) + e.reduceTimeIfAny(k*e.n)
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
	return phases*k*(e.roundLatency(2)+e.transferTime(chunk, constant(chunk))) +
		e.transferTime(phases*e.n, perRound(e.n)) +
		e.reduceTimeIfAny(e.n)
}

func (e *estimate) scatterAllGather() int64 {
	return e.roundLatency(e.ranks-1) + (e.ranks-1)*e.roundLatency(1) +
		e.transferTime(2*e.remoteBytes(), constant(2*e.remoteBytes()))
}
