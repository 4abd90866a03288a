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
	crowd       int64        // how many ranks take turns on a processor, times 16
	between     bool         // there are several hosts
}

func newEstimate(p *Profile, q *Query) *estimate {
	e := &estimate{p: p, q: q, n: int64(q.Bytes), ranks: int64(q.Ranks), hosts: int64(max(len(q.Hosts), 1)), link: p.Loopback}
	e.local = e.ranks
	if e.between = len(q.Hosts) > 1; e.between {
		e.local = int64(slices.Max(q.Hosts))
		e.link, e.bottlenecks = p.network(q, e.hosts, e.local)
	}
	e.crowd = max(16, 16*e.local/int64(p.Cores))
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

// busy is processor time that ranks spend in turns where they outnumber
// processors.
func (e *estimate) busy(ns int64) int64 { return ns * e.crowd / 16 }

// hop is a round in which every rank sends and receives that many messages. Where
// ranks take turns, a message also waits for its receiver's, and several at once cost
// twice as much each, since a rank looks for them more than once.
func (e *estimate) hop(messages int64) int64 {
	if e.crowded() && messages > 1 {
		messages *= 2
	}
	return e.busy(e.link.LatencyNS + 2*messages*e.link.MessageNS)
}

// pass is a message from one rank to the next while most others wait. Where they
// take turns, it waits for a little more than one of them.
func (e *estimate) pass() int64 {
	return (e.link.LatencyNS + 2*e.link.MessageNS) * min(e.crowd, 40) / 16
}

// crowded says that ranks take turns on processors.
func (e *estimate) crowded() bool { return e.crowd > 16 }

// move is the time for each rank to send that many bytes, of which out pass a card or an uplink.
func (e *estimate) move(bytes int64, out func(w bottleneck) int64) int64 {
	return max(e.busy(psToNS(bytes, e.p.Loopback.PSPerByte)), e.over(out))
}

// over is the time that bytes take on the slowest card or uplink on the way.
func (e *estimate) over(bytes func(w bottleneck) int64) (ns int64) {
	for _, w := range e.bottlenecks {
		ns = max(ns, psToNS(bytes(w), w.psPerByte))
	}
	return ns
}

// once is for what each card and uplink passes once: rings that follow the places of the ranks.
func once(bytes int64) func(bottleneck) int64 { return func(bottleneck) int64 { return bytes } }

// inTurn is for what goes from rank to rank, in their order.
func inTurn(bytes int64) func(bottleneck) int64 {
	return func(w bottleneck) int64 { return w.leaving * bytes }
}

// toAll is for what that many of the ranks that share a way send to each rank beyond it.
func (e *estimate) toAll(each int64, senders func(w bottleneck) int64) func(bottleneck) int64 {
	return func(w bottleneck) int64 { return senders(w) * (e.ranks - w.ranks) * each }
}

func sharing(w bottleneck) int64 { return w.ranks }

// outermost is for rounds in which every rank sends bytes, of which those with the farthest partners pass the way.
func outermost(bytes int64) func(bottleneck) int64 {
	return func(w bottleneck) int64 { return w.rounds * w.ranks * bytes }
}

func (e *estimate) add(bytes int64) int64 { return e.busy(psToNS(bytes, e.p.ReducePSPerByte)) }

// psToNS multiplies bytes by picoseconds per byte, in nanoseconds.
func psToNS(bytes, ps int64) int64 { return bytes/1000*ps + bytes%1000*ps/1000 }

// rounds is log2 of the ranks, rounded up.
func rounds(ranks int64) int64 { return int64(bits.Len64(uint64(ranks - 1))) }

// part is n·(P-1)/P: what is left of an array without a rank's own part.
func (e *estimate) part() int64 { return e.n / e.ranks * (e.ranks - 1) }

func (e *estimate) direct() int64 {
	shared := e.p.Shared
	return 2*(shared.LatencyNS+e.busy(shared.MessageNS)) + e.busy(psToNS(2*e.n, shared.PSPerByte))
}

func (e *estimate) flat() int64 {
	others := e.ranks - 1
	each := e.n // what a rank sends each other
	if e.q.Collective.HasBlocks() {
		each = e.n / e.ranks
	}
	if e.q.passesOn() {
		return rounds(e.ranks)*e.hop(1) + e.move(passingCopies*others*each, e.toAll(each, sharing)) + e.addIf(others*each)
	}
	senders := sharing
	if e.q.Collective.Rooted() {
		senders = once(1)
	}
	return e.hop(others) + e.move(e.atOnce(others*each), e.toAll(each, senders)) + e.addIf(others*each)
}

// fitting is how many bytes ranks that take turns exchange with all others at the
// same time before the buffers of their connections outgrow the caches.
const fitting = 64 << 10

// atOnce is what bytes cost that a rank exchanges with all others at the same time.
func (e *estimate) atOnce(bytes int64) int64 {
	if e.crowded() && bytes > fitting {
		return bytes + bytes*(e.ranks-2)/2
	}
	return bytes
}

// addIf is add for collectives that reduce.
func (e *estimate) addIf(bytes int64) int64 {
	if !e.q.Collective.Reduces() {
		return 0
	}
	return e.add(bytes)
}

// passingCopies is how much more work each byte of a short message is that flat plans pass on.
const passingCopies = 3

// passesOn says that flat plans for q pass contributions on.
func (q *Query) passesOn() bool {
	each := q.Bytes
	if q.Collective.HasBlocks() && !q.Collective.Reduces() {
		each /= q.Ranks
	}
	return program.UsesBruck(q.Collective, q.Ranks, each, q.Uneven)
}

// twice says that the ranks' parts are added first and then brought to where the whole result is.
func (e *estimate) twice() bool { return e.q.Collective.Reduces() && !e.q.Collective.HasBlocks() }

func (e *estimate) exchange() int64 {
	if !e.twice() {
		return e.flat()
	}
	return 2*e.hop(e.ranks-1) + e.move(e.atOnce(2*e.part()), e.toAll(2*(e.n/e.ranks), sharing)) + e.add(e.part())
}

func (e *estimate) doubling() int64 {
	k := rounds(e.ranks)
	return k*e.hop(1) + e.move(k*e.n, outermost(e.n)) + e.add(k*e.n) + e.extras()
}

func (e *estimate) halving() int64 {
	transfer := e.move(2*e.part(), e.halves)
	if e.between { // the NIC is idle during the rounds within a host
		transfer += e.busy(psToNS(2*e.n/e.local*(e.local-1), e.p.Loopback.PSPerByte))
	}
	return 2*rounds(e.ranks)*e.hop(1) + max(transfer, e.queued()) + e.add(e.part()) + e.extras()
}

// halves returns the bytes that halving-doubling sends through w. The largest messages go to the
// nearest partners, so they stay inside a domain whose size is a power of two. The boundary of any
// other domain can separate partners in every round.
func (e *estimate) halves(w bottleneck) int64 {
	bytes := 2 * e.n / e.ranks * (e.ranks - w.ranks)
	if w.ranks&(w.ranks-1) != 0 {
		bytes += rounds(w.ranks) * e.n
	}
	return bytes
}

// queued is how long halving's messages wait for those before them: one for each rank's part, of which a
// neighbour takes so many at a time.
func (e *estimate) queued() (ns int64) {
	if !e.between {
		return 0
	}
	depth := int64(e.p.Depth(e.q.Hosts))
	for messages := int64(1); messages < e.ranks; messages *= 2 {
		ns += (messages - 1) / depth * e.link.LatencyNS
	}
	return ns
}

// extras is what ranks beyond a power of two add: they hand over all they have and
// get the result back.
func (e *estimate) extras() int64 {
	if e.ranks&(e.ranks-1) == 0 {
		return 0
	}
	return 2*e.hop(1) + e.move(2*e.n, e.handed) + e.add(e.n)
}

// handed is what extras hand over: to a neighbour, so that at most one of a domain's does it over an uplink.
func (e *estimate) handed(w bottleneck) int64 {
	if w.nic {
		return w.ranks * e.n
	}
	return e.n
}

func (e *estimate) ring() int64 {
	if e.q.Collective.Rooted() { // the second half is one hop, to root
		return e.ranks*e.hop(1) + e.hop(e.ranks-1) + e.move(2*e.part(), once(2*e.part())) + e.add(e.part())
	}
	if !e.twice() {
		return (e.ranks-1)*e.hop(1) + e.move(e.part(), once(e.part())) + e.addIf(e.part())
	}
	return 2*(e.ranks-1)*e.hop(1) + e.move(2*e.part(), once(2*e.part())) + e.add(e.part())
}

func (e *estimate) chain() int64 {
	c := e.q.Collective
	if c.Reduces() && c.HasBlocks() { // the last rank sends every other its block
		return e.ranks*e.hop(1) + e.move(e.n+e.part(), inTurn(e.n+e.part())) + e.add(e.part())
	}
	if c.Rooted() || c.NumInputs(0, e.q.Ranks) < e.q.Ranks { // the result does not go round
		return e.ranks*e.pass() + e.move(e.n, inTurn(e.n)) + e.add(e.part())
	}
	moved := 2 * e.n // over the busiest links
	if e.crowded() { // what all ranks move together counts, and the ends of the chain move less
		moved = 2 * e.part()
	}
	return 2*(e.ranks-1)*e.pass() + e.move(moved, inTurn(2*e.n)) + e.add(e.part())
}

// within is what happens in the memory of each host in hierarchical algorithms.
func (e *estimate) within() int64 { return e.direct() }

func (e *estimate) hierarchical() int64 {
	b := e.n / e.hosts * (e.hosts - 1)
	return e.within() + 2*(e.hosts-1)*e.hop(1) + e.over(once(2*b))
}

func (e *estimate) hierarchicalOrdered() int64 {
	bytes := 2 * e.n
	if e.hosts == 2 {
		bytes = e.n
	}
	return e.within() + 2*(e.hosts-1)*e.hop(1) + e.over(inTurn(bytes))
}

func (e *estimate) binomial() int64 {
	k := rounds(e.ranks)
	if e.q.Collective.HasBlocks() { // each round has half as much as the one before
		return k*e.hop(1) + e.move(e.part()*passingCopies, once(e.part()))
	}
	return k*e.hop(1) + e.move(k*e.n, outermost(e.n)) + e.addIf(k*e.n)
}

// treePiece is about how long the pieces are in which two trees pass a message on.
const treePiece = 128 << 10

// trees go up and down, or down only. Ranks pass on one piece while the next comes.
func (e *estimate) trees() int64 {
	ways, k := int64(1), rounds(e.ranks)
	if e.q.Collective.Reduces() {
		ways = 2
	}
	piece := min(e.n/2, treePiece)
	return ways*k*(e.hop(2)+e.move(piece, once(piece))) + e.move(ways*e.n, outermost(e.n)) + e.addIf(e.n)
}

func (e *estimate) scatter() int64 {
	return e.hop(e.ranks-1) + (e.ranks-1)*e.hop(1) + e.move(2*e.part(), once(2*e.part()))
}
