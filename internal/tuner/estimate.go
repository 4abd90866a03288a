package tuner

import (
	"math/bits"
	"slices"

	"github.com/ringo-ccl/ringo/internal/program"
)

// estimate is a question with the profile's answers to its parts, in nanoseconds.
// n is the whole array and P the ranks throughout.
type estimate struct {
	p           *Profile
	q           *Query
	n           int64
	ranks       int64
	hosts       int64
	local       int64        // ranks of the largest host
	link        Link         // of a hop between ranks
	bottlenecks []bottleneck // that messages between hosts share
	load        int64        // how many ranks take turns on a processor, times 16
	multiHost   bool         // there are several hosts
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

// Depth is how many sub-chunks are best in flight to each neighbour, for that many
// ranks on each host: four, so that a rank which is held up for a moment holds up
// nobody else, but two where ranks take turns on processors, and more in flight is
// more that falls out of the caches.
func (p *Profile) Depth(hosts []int) int {
	if slices.Max(hosts) > p.Cores {
		return 2
	}
	return 4
}

// cpuTime is processor time that ranks spend in turns where they outnumber
// processors.
func (e *estimate) cpuTime(ns int64) int64 { return ns * e.load / 16 }

// roundLatency is a round in which every rank sends and receives that many messages. Where
// ranks take turns, a message also waits for its receiver's, and several at once cost
// twice as much each, since a rank looks for them more than once.
func (e *estimate) roundLatency(messages int64) int64 {
	if e.oversubscribed() && messages > 1 {
		messages *= 2
	}
	return e.cpuTime(e.link.LatencyNS + 2*messages*e.link.MessageNS)
}

// hopLatency is a message from one rank to the next while most others wait. Where they
// take turns, it waits for a little more than one of them.
func (e *estimate) hopLatency() int64 {
	return (e.link.LatencyNS + 2*e.link.MessageNS) * min(e.load, 40) / 16
}

// oversubscribed says that ranks take turns on processors.
func (e *estimate) oversubscribed() bool { return e.load > 16 }

// transferTime is the time for each rank to send that many bytes, of which out pass a card or an uplink.
func (e *estimate) transferTime(bytes int64, traffic func(b bottleneck) int64) int64 {
	return max(e.cpuTime(psToNS(bytes, e.p.Loopback.PSPerByte)), e.bottleneckTime(traffic))
}

// bottleneckTime is the time that bytes take on the slowest card or uplink on the way.
func (e *estimate) bottleneckTime(bytes func(b bottleneck) int64) (ns int64) {
	for _, b := range e.bottlenecks {
		ns = max(ns, psToNS(bytes(b), b.psPerByte))
	}
	return ns
}

// constant is for what each card and uplink passes once: rings that follow the places of the ranks.
func constant(bytes int64) func(bottleneck) int64 { return func(bottleneck) int64 { return bytes } }

// perExit is for what goes from rank to rank, in their order.
func perExit(bytes int64) func(bottleneck) int64 {
	return func(b bottleneck) int64 { return b.exits * bytes }
}

// meshTraffic is for what that many of the ranks that share a way send to each rank beyond it.
func (e *estimate) meshTraffic(perPeer int64, senders func(b bottleneck) int64) func(bottleneck) int64 {
	return func(b bottleneck) int64 { return senders(b) * (e.ranks - b.ranks) * perPeer }
}

func allRanks(b bottleneck) int64 { return b.ranks }

// perRound is for rounds in which every rank sends bytes, of which those with the farthest partners pass the way.
func perRound(bytes int64) func(bottleneck) int64 {
	return func(b bottleneck) int64 { return b.rounds * b.ranks * bytes }
}

func (e *estimate) reduceTime(bytes int64) int64 {
	return e.cpuTime(psToNS(bytes, e.p.ReducePSPerByte))
}

// psToNS multiplies bytes by picoseconds per byte, in nanoseconds.
func psToNS(bytes, ps int64) int64 { return bytes/1000*ps + bytes%1000*ps/1000 }

// rounds is log2 of the ranks, rounded up.
func rounds(ranks int64) int64 { return int64(bits.Len64(uint64(ranks - 1))) }

// remoteBytes is n·(P-1)/P: what is left of an array without a rank's own part.
func (e *estimate) remoteBytes() int64 { return e.n / e.ranks * (e.ranks - 1) }

func (e *estimate) direct() int64 {
	shared := e.p.Shared
	return 2*(shared.LatencyNS+e.cpuTime(shared.MessageNS)) + e.cpuTime(psToNS(2*e.n, shared.PSPerByte))
}

func (e *estimate) flat() int64 {
	others := e.ranks - 1
	perPeer := e.n // what a rank sends each other
	if e.q.Collective.HasBlocks() {
		perPeer = e.n / e.ranks
	}
	if e.q.usesBruck() {
		return rounds(e.ranks)*e.roundLatency(1) + e.transferTime(forwardingCost*others*perPeer, e.meshTraffic(perPeer, allRanks)) + e.reduceTimeIfAny(others*perPeer)
	}
	senders := allRanks
	if e.q.Collective.Rooted() {
		senders = constant(1)
	}
	return e.roundLatency(others) + e.transferTime(e.withCachePenalty(others*perPeer), e.meshTraffic(perPeer, senders)) + e.reduceTimeIfAny(others*perPeer)
}

// cacheLimit is how many bytes ranks that take turns exchange with all others at the
// same time before the buffers of their connections outgrow the caches.
const cacheLimit = 64 << 10

// withCachePenalty is what bytes cost that a rank exchanges with all others at the same time.
func (e *estimate) withCachePenalty(bytes int64) int64 {
	if e.oversubscribed() && bytes > cacheLimit {
		return bytes + bytes*(e.ranks-2)/2
	}
	return bytes
}

// reduceTimeIfAny is add for collectives that reduce.
func (e *estimate) reduceTimeIfAny(bytes int64) int64 {
	if !e.q.Collective.Reduces() {
		return 0
	}
	return e.reduceTime(bytes)
}

// forwardingCost is how much more work each byte of a short message is that flat plans pass on.
const forwardingCost = 3

// usesBruck says that flat plans for q pass contributions on.
func (q *Query) usesBruck() bool {
	perPeer := q.Bytes
	if q.Collective.HasBlocks() && !q.Collective.Reduces() {
		perPeer /= q.Ranks
	}
	return program.UsesBruck(q.Collective, q.Ranks, perPeer, q.Uneven)
}

// twoPhase says that the ranks' parts are added first and then brought to where the whole result is.
func (e *estimate) twoPhase() bool { return e.q.Collective.Reduces() && !e.q.Collective.HasBlocks() }

func (e *estimate) pairwise() int64 {
	if !e.twoPhase() {
		return e.flat()
	}
	return 2*e.roundLatency(e.ranks-1) + e.transferTime(e.withCachePenalty(2*e.remoteBytes()), e.meshTraffic(2*(e.n/e.ranks), allRanks)) + e.reduceTime(e.remoteBytes())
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
	return 2*rounds(e.ranks)*e.roundLatency(1) + max(transfer, e.queuingDelay()) + e.reduceTime(e.remoteBytes()) + e.remainderTime()
}

// halvingTraffic returns the bytes that halving-doubling sends through w. The largest messages go to the
// nearest partners, so they stay inside a domain whose size is a power of two. The boundary of any
// other domain can separate partners in every round.
func (e *estimate) halvingTraffic(b bottleneck) int64 {
	bytes := 2 * e.n / e.ranks * (e.ranks - b.ranks)
	if b.ranks&(b.ranks-1) != 0 {
		bytes += rounds(b.ranks) * e.n
	}
	return bytes
}

// queuingDelay is how long halving's messages wait for those before them: one for each rank's part, of which a
// neighbour takes so many at a time.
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

// remainderTime is what ranks beyond a power of two add: they hand over all they have and
// get the result back.
func (e *estimate) remainderTime() int64 {
	if e.ranks&(e.ranks-1) == 0 {
		return 0
	}
	return 2*e.roundLatency(1) + e.transferTime(2*e.n, e.remainderTraffic) + e.reduceTime(e.n)
}

// remainderTraffic is what extras hand over: to a neighbour, so that at most one of a domain's does it over an uplink.
func (e *estimate) remainderTraffic(b bottleneck) int64 {
	if b.nic {
		return b.ranks * e.n
	}
	return e.n
}

func (e *estimate) ring() int64 {
	if e.q.Collective.Rooted() { // the second half is one hop, to root
		return e.ranks*e.roundLatency(1) + e.roundLatency(e.ranks-1) + e.transferTime(2*e.remoteBytes(), constant(2*e.remoteBytes())) + e.reduceTime(e.remoteBytes())
	}
	if !e.twoPhase() {
		return (e.ranks-1)*e.roundLatency(1) + e.transferTime(e.remoteBytes(), constant(e.remoteBytes())) + e.reduceTimeIfAny(e.remoteBytes())
	}
	return 2*(e.ranks-1)*e.roundLatency(1) + e.transferTime(2*e.remoteBytes(), constant(2*e.remoteBytes())) + e.reduceTime(e.remoteBytes())
}

func (e *estimate) chain() int64 {
	c := e.q.Collective
	if c.Reduces() && c.HasBlocks() { // the last rank sends every other its block
		return e.ranks*e.roundLatency(1) + e.transferTime(e.n+e.remoteBytes(), perExit(e.n+e.remoteBytes())) + e.reduceTime(e.remoteBytes())
	}
	if c.Rooted() || c.NumInputs(0, e.q.Ranks) < e.q.Ranks { // the result does not go round
		return e.ranks*e.hopLatency() + e.transferTime(e.n, perExit(e.n)) + e.reduceTime(e.remoteBytes())
	}
	moved := 2 * e.n        // over the busiest links
	if e.oversubscribed() { // what all ranks move together counts, and the ends of the chain move less
		moved = 2 * e.remoteBytes()
	}
	return 2*(e.ranks-1)*e.hopLatency() + e.transferTime(moved, perExit(2*e.n)) + e.reduceTime(e.remoteBytes())
}

// within is what happens in the memory of each host in hierarchical algorithms.
func (e *estimate) within() int64 { return e.direct() }

func (e *estimate) hierarchical() int64 {
	b := e.n / e.hosts * (e.hosts - 1)
	return e.within() + 2*(e.hosts-1)*e.roundLatency(1) + e.bottleneckTime(constant(2*b))
}

func (e *estimate) hierarchicalOrdered() int64 {
	bytes := 2 * e.n
	if e.hosts == 2 {
		bytes = e.n
	}
	return e.within() + 2*(e.hosts-1)*e.roundLatency(1) + e.bottleneckTime(perExit(bytes))
}

func (e *estimate) binomial() int64 {
	k := rounds(e.ranks)
	if e.q.Collective.HasBlocks() { // each round has half as much as the one before
		return k*e.roundLatency(1) + e.transferTime(e.remoteBytes()*forwardingCost, constant(e.remoteBytes()))
	}
	return k*e.roundLatency(1) + e.transferTime(k*e.n, perRound(e.n)) + e.reduceTimeIfAny(k*e.n)
}

// treeChunk is about how long the pieces are in which two trees pass a message on.
const treeChunk = 128 << 10

// doubleTree go up and down, or down only. Ranks pass on one piece while the next comes.
func (e *estimate) doubleTree() int64 {
	phases, k := int64(1), rounds(e.ranks)
	if e.q.Collective.Reduces() {
		phases = 2
	}
	chunk := min(e.n/2, treeChunk)
	return phases*k*(e.roundLatency(2)+e.transferTime(chunk, constant(chunk))) + e.transferTime(phases*e.n, perRound(e.n)) + e.reduceTimeIfAny(e.n)
}

func (e *estimate) scatterAllGather() int64 {
	return e.roundLatency(e.ranks-1) + (e.ranks-1)*e.roundLatency(1) + e.transferTime(2*e.remoteBytes(), constant(2*e.remoteBytes()))
}
