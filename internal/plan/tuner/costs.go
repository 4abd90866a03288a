package tuner

import (
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// This file has the cost of each algorithm. Most are the sum of three terms:
//
//	latency      rounds on the critical path × the fixed cost of a round
//	transfer     bytes that the busiest rank sends × the time per byte
//	reduction    bytes that the busiest rank reduces × the time per byte
//
// In the comments, P is the number of ranks, H the number of hosts and n the total size. The rounds
// and bytes of the main algorithms are listed in docs/internals/algorithms.md.

const (
	// forwardingCost is the factor by which a byte costs more if intermediate ranks forward it.
	forwardingCost = 3
	// pipelinedMessage is the approximate size in bytes of one message of a pipelined algorithm.
	pipelinedMessage = 128 << 10
	// pipelinedWindow is the number of bytes of a chunk that a rank sends before it turns to the next.
	pipelinedWindow = 1 << 20
	// messagesPerWindow is the number of messages in such a window.
	messagesPerWindow = 4
)

// messageOf returns the size of the messages in which the pipeline sends a chunk of so many bytes. It aims for one
// window per chunk.
func messageOf(chunk int64) int64 {
	return min(max(chunk/messagesPerWindow, pipelinedMessage), pipelinedWindow/messagesPerWindow, chunk)
}

// direct estimates two barriers, between which each rank reads n bytes and writes n bytes. That is
// what AllReduce does: n/P from every source and to every result.
func (e *estimate) direct() int64 {
	return 2*e.localBarrier() + e.sharedCopyTime(2*e.n)
}

// localBarrier estimates the wait for all ranks of a host in shared memory.
func (e *estimate) localBarrier() int64 {
	return e.p.Shared.LatencyNS + e.cpuTime(e.p.Shared.MessageNS)
}

func (e *estimate) flat() int64 {
	if e.q.usesBruck(e.link) {
		return e.bruckExchange()
	}
	return e.meshExchange()
}

// meshExchange estimates one round in which every rank sends a message to every peer.
func (e *estimate) meshExchange() int64 {
	bytes := e.exchangedBytes()
	latency := e.roundLatency(e.ranks - 1)
	return latency + e.transferTime(e.withCachePenalty(bytes)) + e.reduceTimeIfAny(bytes)
}

// bruckExchange estimates the same exchange in log P rounds of one message, in which ranks forward
// each other's data. If the ranks of a host share memory, one barrier and log H rounds do.
func (e *estimate) bruckExchange() int64 {
	latency := rounds(e.ranks) * e.roundLatency(1)
	if e.q.Shared && e.multiHost && e.local > 1 {
		latency = e.localBarrier() + rounds(e.hosts)*e.roundLatency(1)
	}

	bytes := e.exchangedBytes()
	return latency + e.transferTime(forwardingCost*bytes) + e.reduceTimeIfAny(bytes)
}

// exchangedBytes returns the bytes that a rank needs from its P-1 peers together: from each, a block
// if the collective has blocks, and otherwise the whole buffer.
func (e *estimate) exchangedBytes() int64 {
	if e.q.Collective.HasBlocks() {
		return e.remoteBytes()
	}
	return (e.ranks - 1) * e.n
}

// pairwise estimates one round of P-1 messages per phase. Each phase moves n(P-1)/P bytes, and the
// first reduces them.
func (e *estimate) pairwise() int64 {
	if !e.twoPhase() {
		if e.multiHost {
			return e.meshExchange()
		}
		return e.flat() // the tie goes to flat, which can run as steps
	}

	latency := 2 * e.roundLatency(e.ranks-1)
	transfer := e.transferTime(e.withCachePenalty(2 * e.remoteBytes()))
	return latency + transfer + e.reduceTime(e.remoteBytes())
}

// recursiveDoubling estimates log P rounds, each of which exchanges and reduces all n bytes with a
// new partner.
func (e *estimate) recursiveDoubling() int64 {
	k := rounds(e.ranks)
	latency := k * (e.roundLatency(1) + e.fingerprintTime())
	return latency + e.transferTime(k*e.n) + e.reduceTime(k*e.n) + e.remainderTime()
}

// recursiveHalving estimates the first phase of halvingDoubling, for any P.
func (e *estimate) recursiveHalving() int64 {
	// If the sizes are powers of two, the last rounds pair the ranks of a host.
	var localRounds int64
	equalHosts := e.hosts*e.local == e.ranks
	hostsAligned := e.q.HostsConsecutive && equalHosts && isPowerOfTwo(e.ranks)
	if e.multiHost && e.q.Shared && hostsAligned {
		localRounds = rounds(e.local)
	}

	remoteRounds := rounds(e.ranks) - localRounds
	latency := remoteRounds*e.roundLatency(1) + localRounds*e.localBarrier() + e.blockOverhead(e.ranks-1)
	return latency + e.transferTime(e.remoteBytes()) + e.reduceTime(e.remoteBytes())
}

// bruckAllToAll estimates log P rounds, each of which sends half of the blocks to a new partner.
func (e *estimate) bruckAllToAll() int64 {
	k := rounds(e.ranks)
	latency := k*e.roundLatency(1) + e.blockOverhead(k*e.ranks/2)
	return latency + e.transferTime(k*e.n/2)
}

// blockOverhead returns the CPU time to send and receive blocks that share their system calls with others.
func (e *estimate) blockOverhead(blocks int64) int64 {
	return e.cpuTime(2 * blocks * e.p.Shared.MessageNS)
}

// halvingDoubling estimates two rounds with each of log P partners. Each phase moves
// n/2 + n/4 + … + n/P = n(P-1)/P bytes, and the first reduces them.
func (e *estimate) halvingDoubling() int64 {
	latency := rounds(e.ranks) * (2*e.roundLatency(1) + e.fingerprintTime())

	transfer := e.transferTime(2 * e.remoteBytes())
	if e.multiHost {
		// The NIC is idle during the rounds within a host. With L local ranks, they move n(L-1)/L
		// bytes per phase.
		transfer += e.copyTime(2 * e.n / e.local * (e.local - 1))

		// It is also idle for about one message at each change of partner.
		message := min(e.n/e.ranks, pipelinedMessage)
		transfer += (rounds(e.hosts) - 1) * e.hopTime(message)

		transfer = max(transfer, e.queuingDelay())
	}
	return latency + transfer + e.reduceTime(e.remoteBytes()) + e.remainderTime()
}

// queuingDelay returns the time that halving-doubling waits for flow control between hosts. It sends
// one message per block, and only Depth of them are in flight at a time. A round of 1, 2, 4, …
// messages therefore pays one more latency for each batch after the first.
func (e *estimate) queuingDelay() int64 {
	depth := int64(e.p.Depth(e.q))
	var ns int64
	for messages := int64(1); messages < e.ranks; messages *= 2 {
		extraBatches := (messages - 1) / depth
		ns += extraBatches * e.link.LatencyNS
	}
	return ns
}

// remainderTime returns the extra time if the world size is not a power of two. Each excess rank
// sends its whole input to a neighbor and receives the result from it.
func (e *estimate) remainderTime() int64 {
	if isPowerOfTwo(e.ranks) {
		return 0
	}

	// networkNS includes one of the two messages.
	transfer := max(e.copyTime(2*e.n), e.hopTime(e.n))
	return 2*e.roundLatency(1) + transfer + e.reduceTime(e.n)
}

// ring estimates P-1 rounds of one message per phase. Each phase moves n(P-1)/P bytes, and the first
// reduces them.
func (e *estimate) ring() int64 {
	phases := int64(1)
	if e.twoPhase() {
		phases = 2
	}

	latency := phases * (e.ranks - 1) * e.roundLatency(1)
	if e.q.Collective.Rooted() { // the second phase is a single hop to the root
		latency = e.ranks*e.roundLatency(1) + e.roundLatency(e.ranks-1)
	}
	return latency + e.transferTime(phases*e.remoteBytes()) + e.reduceTimeIfAny(e.remoteBytes())
}

// chain estimates a pipeline through all ranks, in which each link carries n bytes per pass.
func (e *estimate) chain() int64 {
	c := e.q.Collective
	reduction := e.reduceTime(e.remoteBytes())

	if c.ReducesBlocks() { // one pass, after which the last rank scatters the result
		return e.ranks*e.roundLatency(1) + e.transferTime(e.n+e.remoteBytes()) + reduction
	}
	if c.Rooted() || (c.Prefix() && e.ranks > 1) { // one pass
		// Each host between the ends receives the first message in full before it sends anything.
		fill := max(e.hosts-2, 0) * e.hopTime(min(e.n/4, pipelinedMessage, e.chainMessage(e.n, e.hosts-1)))
		return e.ranks*e.hopLatency() + fill + e.transferTime(e.n) + reduction
	}

	// An AllReduce makes two passes of P-1 hops.
	latency := 2 * (e.ranks - 1) * e.hopLatency()
	if e.multiHost {
		// The network is idle while the first chunk passes through a host. P-H hops of a pass are
		// within hosts, and a chain has up to four chunks.
		firstChunk := min(e.n/4, pipelinedMessage)
		latency += 2 * (e.ranks - e.hosts) * e.copyTime(firstChunk)
	}

	moved := 2 * e.n // over the busiest links
	if e.oversubscribed() {
		moved = 2 * e.remoteBytes() // total work matters, and the ends of the chain send less
	}
	return latency + e.transferTime(moved) + reduction
}

// chainMessage returns the largest message in which so many bytes pass along a chain of hops.
func (e *estimate) chainMessage(bytes, hops int64) int64 {
	return int64(program.ChainMessage(int(bytes), int(hops), e.q.Path.MessageCost()))
}

// hierarchical estimates the rings or chains of hosts, which take H-1 rounds per phase. The work
// within hosts overlaps with them, except for the first or last message of each phase.
func (e *estimate) hierarchical() int64 {
	// On a ring, a shard has H chunks of n/P bytes, one per host.
	chunks := e.hosts
	message := min(e.n/e.ranks, pipelinedMessage)
	perPhase := (e.hosts - 1) * e.roundLatency(1)
	if e.q.Collective.Rooted() {
		// In a Broadcast or a Reduce, a shard is one chunk, whose first message passes through all hosts.
		chunks = 1
		message = min(messageOf(e.n/e.local), e.chainMessage(e.n/e.local, e.hosts-1))
		perPhase += (e.hosts - 2) * e.hopTime(message)
	}
	return e.withLocalWork(e.localPhases()*perPhase, chunks, message)
}

// hierarchicalPairwise estimates one round of H-1 messages for a ReduceScatter or an AllGather, and two such
// rounds for the other collectives.
func (e *estimate) hierarchicalPairwise() int64 {
	latency := e.roundLatency(e.hosts - 1)
	if !e.q.Collective.HasBlocks() {
		latency *= 2
	}
	if e.q.Collective.Rooted() {
		// The rounds use different links, but overlap only after the first window of a chunk. An uplink that
		// carries more than one copy of the buffer is busy meanwhile, so that time does not count twice.
		window := min(e.n/(e.hosts-1), pipelinedWindow)
		beyondOneCopy := max(e.networkNS-e.crossingTime(e.n), 0)
		latency += max((e.hosts-2)*e.hopTime(window)-beyondOneCopy, 0)
	}
	return e.withLocalWork(latency, e.hosts, min(e.n/e.ranks, pipelinedMessage))
}

// hierarchicalFlat estimates one round of H-1 messages, each of which is a whole shard.
func (e *estimate) hierarchicalFlat() int64 {
	return e.withLocalWork(e.roundLatency(e.hosts-1), 1, min(e.n/e.local, 2*pipelinedMessage))
}

// localPhases returns how often a hierarchical algorithm moves the data within a host.
func (e *estimate) localPhases() int64 {
	if e.q.Collective.ReplicatesReduction() {
		return 2
	}
	return 1
}

// withLocalWork adds the transfers and the work within the hosts to the estimate of a hierarchical algorithm.
// latency is the total latency of its rounds between hosts, chunks the number of chunks in a shard, and message
// the size of one message in bytes.
func (e *estimate) withLocalWork(latency, chunks, message int64) int64 {
	phases := e.localPhases()
	var perPhase int64

	// In a flat Reduce, the senders return as soon as they have sent. Here they first wait for their local
	// peers, so charge one more round. Without that term, a Reduce of a few bytes would get a hierarchical plan
	// that takes several times as long.
	if e.q.Collective.Rooted() && e.q.Collective.Reduces() {
		perPhase += min(e.roundLatency(1), e.cpuTime(rackLatencyNS+2*e.link.MessageNS))
	}

	// This plan sends its fingerprints in separate messages. The other algorithms for a small ReduceScatter run as
	// steps, which send them together with the data.
	if e.q.Collective.ReducesBlocks() && e.n <= program.MaxSmall {
		perPhase += e.fingerprintTime()
	}

	// The owner of a shard exchanges each chunk with each local peer. Every one of these messages costs its fixed
	// time. Their bytes mostly move while the network is busy, so only one message per peer is charged for its
	// bytes here.
	localPeers := e.local - 1
	localMessages := chunks * localPeers
	localBytes := localPeers * message

	if e.q.Shared {
		shared := e.p.Shared
		perPhase += shared.LatencyNS + e.cpuTime(localMessages*shared.MessageNS) + e.sharedCopyTime(localBytes)
		return latency + phases*perPhase + max(e.sharedCopyTime(phases*e.n), e.networkNS)
	}

	if localPeers > 0 {
		perPhase += e.roundLatency(localMessages) + e.copyTime(localBytes)
	}
	return latency + phases*perPhase + e.transferTime(phases*e.remoteBytes()) + e.reduceTimeIfAny(e.remoteBytes())
}

// binomial estimates log P rounds, in each of which the root transfers one message.
func (e *estimate) binomial() int64 {
	k := rounds(e.ranks)
	latency := k * e.roundLatency(1)
	if e.q.Collective.HasBlocks() { // the message size halves in each round
		return latency + e.transferTime(forwardingCost*e.remoteBytes())
	}
	return latency + e.transferTime(k*e.n) + e.reduceTimeIfAny(k*e.n)
}

// doubleTree estimates a pipelined broadcast down both trees, preceded for AllReduce by a reduction
// up them. In each phase, the first message crosses log P levels, and a rank exchanges n/2 bytes with
// each of its two children.
func (e *estimate) doubleTree() int64 {
	levels := rounds(e.ranks)
	if e.q.Collective.Rooted() && e.multiHost {
		hops := int64(schedule.DoubleTreeHops(e.q.Ranks))
		message := min(messageOf(e.n/2), e.chainMessage(e.n, hops))
		missing := max(messagesPerWindow*message-e.n/2, 0) // from a window, if each half is shorter
		fill := (hops-1)*message - missing
		return levels*e.roundLatency(2) + e.hopTime(fill) + e.transferTime(e.n)
	}

	phases := int64(1)
	if e.q.Collective.Reduces() {
		phases = 2
	}

	message := min(e.n/2, pipelinedMessage)
	perLevel := e.roundLatency(2) + e.hopTime(message)
	return phases*levels*perLevel + e.transferTime(phases*e.n) + e.reduceTimeIfAny(e.n)
}

// scatterAllGather estimates one round of P-1 messages and a ring of P-1 rounds. The root sends
// n(P-1)/P bytes in each.
func (e *estimate) scatterAllGather() int64 {
	scatter := e.roundLatency(e.ranks - 1)
	allGather := (e.ranks - 1) * e.roundLatency(1)
	return scatter + allGather + e.transferTime(2*e.remoteBytes())
}
