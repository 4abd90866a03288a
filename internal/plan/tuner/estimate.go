package tuner

import (
	"cmp"
	"math/bits"
	"slices"
)

// An estimate computes the time of each algorithm for one query. This file has the terms from which
// costs.go builds a formula per algorithm.
//
// All times are in nanoseconds. Divisions truncate, so the order of the operands matters.
type estimate struct {
	p         *Profile
	q         *Query
	ranks     int64
	hosts     int64
	multiHost bool
	local     int64 // ranks on the largest host
	link      Link  // between two ranks
	load      int64 // ranks per CPU, in units of 1/fullLoad; at least fullLoad

	// The cost method sets these for each algorithm.
	n         int64 // total size in bytes
	networkNS int64 // time for which the slowest link is busy
}

// Values of estimate.load, which is a fixed-point number.
const (
	fullLoad   = 16               // one rank per CPU
	maxHopLoad = fullLoad * 5 / 2 // see hopLatency
)

// newEstimate returns the estimate for q if the given link connects its hosts.
func newEstimate(p *Profile, q *Query, betweenHosts Link) *estimate {
	e := &estimate{
		p:         p,
		q:         q,
		ranks:     int64(q.Ranks),
		hosts:     int64(max(len(q.Hosts), 1)),
		multiHost: len(q.Hosts) > 1,
		local:     int64(q.Ranks),
		link:      p.Loopback,
	}
	if e.multiHost {
		e.local = int64(slices.Max(q.Hosts))
		e.link = betweenHosts
	}
	ranks, cpus := p.busiestHost(q)
	e.load = fullLoad * ranks / cpus
	return e
}

// cost returns the estimated time of a, whose slowest link is busy for networkNS.
func (e *estimate) cost(a *algorithm, networkNS int64) int64 {
	if a.followsRing() {
		e = e.betweenNeighbors(a.name)
	}

	q := e.q
	e.n = q.wireBytes(a.name)
	e.networkNS = networkNS
	ns := a.cost(e)

	// Where local ranks share memory, the conversion replaces a copy into it and costs nothing extra.
	conversionIsFree := a.multiHost && q.Shared
	if q.widens(a.name) && !conversionIsFree {
		ns += e.reduceTime(int64(q.Bytes + q.PartialBytes)) // to the wider type and back
	}
	return ns
}

// betweenNeighbors returns a copy of e for an algorithm that sends only between neighbors on the ring of hosts.
// Most such hops stay within a site, so the copy has the mean latency of these hops instead of that between the
// farthest hosts.
func (e *estimate) betweenNeighbors(algorithm string) *estimate {
	n := e.q.Network
	near := *e
	if n.nearDomains != nil {
		nearHops, hops := n.hops(e.q, algorithm)
		savedPerNearHop := max(e.link.LatencyNS-n.nearLatencyNS, 0)
		near.link.LatencyNS -= savedPerNearHop * nearHops / hops
	}
	return &near
}

// ringIsBusy reports whether a ring keeps its links busy, which is the case if sending one host's share of the
// data takes at least one latency. The pipeline then hides the ring's latencies, so the ring is faster than its
// estimate, which includes them.
func (e *estimate) ringIsBusy() bool {
	return e.crossingTime(int64(e.q.Bytes)/e.hosts) >= e.betweenNeighbors(Ring).link.LatencyNS
}

// networkTime returns the time that the slowest link needs for the algorithm.
func (e *estimate) networkTime(algorithm string) int64 {
	_, ns := e.networkTimes(algorithm)
	return ns
}

// networkTimes is like networkTime, but returns two times. all considers every link. known omits the uplink
// that Network.newCautious only suspects.
func (e *estimate) networkTimes(algorithm string) (known, all int64) {
	if !e.multiHost {
		return 0, 0
	}

	if algorithm == HierarchicalSites { // it may run as a single ring
		algorithm = e.q.sitesPlan()
	}

	l := e.q.Network.load(e.q, algorithm, e.link)
	for i, level := range e.q.Network.levels {
		ns := e.levelTime(level, l.bytes(e.q, i)) / level.links
		all = max(all, ns)
		if !level.suspected {
			known = max(known, ns)
		}
	}
	return known, all
}

// crossingTime returns the time to send bytes once through the slowest link.
func (e *estimate) crossingTime(bytes int64) int64 {
	var ns int64
	for _, level := range e.q.Network.levels {
		ns = max(ns, e.levelTime(level, bytes))
	}
	return ns
}

func (e *estimate) levelTime(l level, bytes int64) int64 {
	return psToNS(bytes, cmp.Or(l.psPerByte, e.link.PSPerByte))
}

// oversubscribed reports whether a host has more ranks than CPUs.
func (e *estimate) oversubscribed() bool { return e.load > fullLoad }

// cpuTime scales ns of CPU work by the oversubscription factor.
func (e *estimate) cpuTime(ns int64) int64 { return ns * e.load / fullLoad }

// roundLatency returns the fixed cost of a round in which every rank sends and receives the given
// number of messages. With oversubscription, a message also waits for its receiver to be scheduled,
// and concurrent messages cost twice as much because the receiver polls for them repeatedly.
func (e *estimate) roundLatency(messages int64) int64 {
	if e.oversubscribed() && messages > 1 {
		messages *= 2
	}
	return e.latencyUnder(e.load, messages)
}

// hopLatency returns the fixed cost of one message while most other ranks are idle, which limits
// the effect of oversubscription.
func (e *estimate) hopLatency() int64 {
	return e.latencyUnder(min(e.load, maxHopLoad), 1)
}

// latencyUnder returns the latency of one round, plus the CPU time to send and receive the given number of
// messages. load is as in estimate.load. It scales the CPU time and the part of the latency that arises in the
// hosts, but not the time on the wire.
func (e *estimate) latencyUnder(load, messages int64) int64 {
	inHosts := min(e.link.LatencyNS, rackLatencyNS)
	onWire := e.link.LatencyNS - inHosts
	return onWire + (inHosts+2*messages*e.link.MessageNS)*load/fullLoad
}

// fingerprintTime returns the cost per partner of exchanging fingerprints in separate messages: a send,
// a receive and a poll. The flat algorithm avoids it for small messages.
func (e *estimate) fingerprintTime() int64 { return e.cpuTime(3 * e.link.MessageNS) }

// copyTime returns the CPU time for every rank to send the given bytes.
func (e *estimate) copyTime(bytes int64) int64 {
	return e.cpuTime(psToNS(bytes, e.p.Loopback.PSPerByte))
}

// sharedCopyTime returns the CPU time for every rank to move the given bytes through shared memory.
func (e *estimate) sharedCopyTime(bytes int64) int64 {
	return e.cpuTime(psToNS(bytes, e.p.Shared.PSPerByte))
}

// transferTime returns the time for all messages of the algorithm, if each rank sends the given
// bytes. The CPUs and the network work at the same time, so the slower one determines it.
func (e *estimate) transferTime(bytes int64) int64 { return max(e.copyTime(bytes), e.networkNS) }

// hopTime returns the transfer time of a single message.
func (e *estimate) hopTime(bytes int64) int64 {
	return max(e.copyTime(bytes), e.crossingTime(bytes))
}

// reduceTime returns the CPU time for every rank to reduce the given bytes into its own.
func (e *estimate) reduceTime(bytes int64) int64 {
	return e.cpuTime(psToNS(bytes, e.p.ReducePSPerByte))
}

// reduceTimeIfAny is like reduceTime, but returns 0 for collectives that only move data.
func (e *estimate) reduceTimeIfAny(bytes int64) int64 {
	if !e.q.Collective.Reduces() {
		return 0
	}
	return e.reduceTime(bytes)
}

// cacheLimit is the number of bytes that an oversubscribed rank can exchange with all peers at once
// before the socket buffers exceed the CPU caches.
const cacheLimit = 64 << 10

// withCachePenalty returns the number of bytes to charge for an exchange of the given size with all peers at
// once. If the CPUs are oversubscribed and the size exceeds cacheLimit, each peer after the first adds 50%.
func (e *estimate) withCachePenalty(bytes int64) int64 {
	if e.oversubscribed() && bytes > cacheLimit {
		return bytes + bytes*(e.ranks-2)/2
	}
	return bytes
}

// remoteBytes returns n × (ranks-1) / ranks, the size of the other ranks' blocks.
func (e *estimate) remoteBytes() int64 { return e.n / e.ranks * (e.ranks - 1) }

// twoPhase reports whether the collective consists of a reduce-scatter and a gather or allgather.
func (e *estimate) twoPhase() bool { return e.q.Collective.Reduces() && !e.q.Collective.HasBlocks() }

// psToNS returns bytes × ps in nanoseconds, without overflow in the intermediate product.
func psToNS(bytes, ps int64) int64 {
	const psPerNS = 1000
	thousands, rest := bytes/psPerNS, bytes%psPerNS
	return thousands*ps + rest*ps/psPerNS
}

// rounds returns ceil(log2(ranks)).
func rounds(ranks int64) int64 { return int64(bits.Len64(uint64(ranks - 1))) }

func isPowerOfTwo(n int64) bool { return n&(n-1) == 0 }
