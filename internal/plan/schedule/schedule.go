package schedule

import (
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"io"
	"math/bits"
	"slices"
	"strings"
)

// A Schedule is an algorithm applied to a [Shape]. It generates each rank's steps on demand, so a
// rank never has to build the whole [Plan].
type Schedule struct {
	Collective Collective
	Name       string // the algorithm
	Shape
	Chunks   int      // number of chunks that the buffer is divided into
	Division Division // nil unless some blocks consist of several chunks
	algorithm
	direct bool
	stalls func() bool // caches findStalls; nil unless the algorithm follows sites
}

// Steps returns the steps of rank without generating those of other ranks.
func (sch *Schedule) Steps(rank int) []Step {
	if sch.Order == nil {
		return sch.steps(rank, &sch.Shape)
	}

	// Run the algorithm on positions in Order, and convert the result back to ranks.
	shape := sch.Shape
	shape.Root = sch.rootPosition()
	position := slices.Index(sch.Order, rank)
	steps := sch.steps(position, &shape)
	return reordered(sch.Collective, steps, sch.Order)
}

// Plan returns the steps of all ranks.
func (sch *Schedule) Plan() Plan {
	p := Plan{
		Collective: sch.Collective,
		Name:       sch.Name,
		Ranks:      sch.Ranks,
		Chunks:     sch.Chunks,
		Root:       sch.Root,
		Division:   sch.Division,
		Steps:      make([][]Step, sch.Ranks),
	}
	for rank := range p.Steps {
		p.Steps[rank] = sch.Steps(rank)
	}
	return p
}

// Hierarchical reports whether the algorithm divides the data into shards; see [Sharding].
func (sch *Schedule) Hierarchical() bool { return sch.sharding != nil }

// FollowsSites reports whether the algorithm has paths that depend on [Shape.Sites].
func (sch *Schedule) FollowsSites() bool { return sch.followsSites }

// Direct reports whether the algorithm is meant for the ranks of one host, and requires that all of them
// share memory.
func (sch *Schedule) Direct() bool { return sch.direct }

func isDirect(name string) bool { return strings.HasPrefix(name, "direct") }

// ChunksPerRound returns the number of chunks that each rank can send before it has to wait for a message: 1 in
// a ring, and one per peer in a pairwise AllReduce. It returns 0 for all other algorithms, and for collectives
// with a root.
func (sch *Schedule) ChunksPerRound() int {
	switch {
	case sch.Collective.Rooted():
		return 0
	case sch.Name == "ring" || sch.Name == "hierarchical" || sch.Name == "hierarchical-by-host" || sch.followsSites:
		return 1
	case sch.pairwise() && sch.Collective == AllReduce:
		return sch.Ranks - 1
	default:
		return 0
	}
}

// OneWayHops returns the number of hops between hosts if the data flows once along a chain, as it may in a
// Broadcast, a Reduce or a Scan. It returns 0 for all other plans. Ranks that share no memory count as hosts.
//
// The trees of a Broadcast count as a chain of [DoubleTreeHops].
func (sch *Schedule) OneWayHops() int {
	if sch.Name == "double-tree" && sch.Collective.Rooted() {
		return DoubleTreeHops(sch.Ranks)
	}

	isChain := sch.Name == "chain" || sch.Name == "hierarchical"
	if isOneWay := sch.Collective.Rooted() || sch.Collective.Prefix(); !isChain || !isOneWay {
		return 0
	}
	if sch.Hosts == nil {
		return sch.Ranks - 1
	}
	return len(sch.Hosts) - 1
}

// FullyConnected reports whether a rank may exchange messages with every other rank.
func (sch *Schedule) FullyConnected() bool { return sch.Name == "flat" || sch.pairwise() }

func (sch *Schedule) pairwise() bool { return strings.HasPrefix(sch.Name, "pairwise") }

// FanIn estimates the number of ranks that send to one receiver at the same time. It is 1 for rings and chains,
// and for the other algorithms in which a rank receives about as much as any one of its senders sends.
func (sch *Schedule) FanIn() int {
	collectsAtRoot := sch.Collective.Rooted() && !sch.Collective.Replicates()
	switch {
	case sch.FullyConnected():
		return sch.Ranks - 1
	case sch.hostMesh:
		return len(sch.Hosts) - 1
	case sch.followsSites && !sch.paths.Flat(): // a neighbor in the site, and a gateway of another site
		return 2
	case collectsAtRoot: // a tree
		return bits.Len(uint(sch.Ranks - 1))
	default:
		return 1
	}
}

// Senders returns the number of ranks whose messages converge on rank through the transport in a Gather, Reduce
// or AllToAll. It returns 0 for the other collectives.
//
// upstream lists the predecessors of rank in a ring or chain. They are not counted, and the engine does not
// pace their messages, because the whole plan advances only as fast as those messages do.
func (sch *Schedule) Senders(rank int) (count int, upstream []int) {
	local := sch.LocalRanks(rank)
	if sch.Collective.HasPairBlocks() && sch.FullyConnected() { // listing the steps of every peer would take quadratic time
		return sch.Ranks - max(len(local), 1), nil
	}
	if sch.Collective.traits().result != atRoot {
		return 0, nil
	}

	senders := map[int]bool{}
	for _, s := range sch.Steps(rank) {
		switch {
		case s.Op == RecvReduce && !slices.Contains(upstream, s.Peer):
			upstream = append(upstream, s.Peer)
		case s.Op == Recv || s.Op == RecvLoad || s.Op == RecvFold:
			senders[s.Peer] = true
		}
	}
	for _, peer := range slices.Concat(upstream, local) {
		delete(senders, peer)
	}
	return len(senders), upstream
}

// InOrder reports whether each rank may run its steps strictly one after another without a deadlock, even if
// only a few of its messages to each peer can be buffered. It is false for algorithms in which ranks send each
// other many chunks before they receive any.
func (sch *Schedule) InOrder() bool { return sch.inOrder || sch.Direct() }

// Shards returns the number of shards of a hierarchical schedule.
func (sch *Schedule) Shards() int { return sch.sharding.Shards() }

// LocalRanks returns the ranks, including rank itself, whose messages to rank travel through shared
// memory. It returns nil unless the schedule is mixed.
func (sch *Schedule) LocalRanks(rank int) []int {
	if !sch.Mixed() {
		return nil
	}
	return positionOf(rank, &sch.Shape).local
}

// SendsInputsLocally reports whether the collective is a reduction in which the ranks of a host never send each
// other partial results. Each local message is then either an unmodified input or a finished result.
func (sch *Schedule) SendsInputsLocally() bool {
	return sch.Collective.Reduces() && (sch.Hierarchical() || !sch.partial)
}

// LocalRoutes returns the largest number of routes on which one rank sends to the other ranks of a host with
// localRanks ranks. There is normally one route per peer. If [Schedule.SendsInputsLocally] is true, there are
// two: one for inputs and one for results.
func (sch *Schedule) LocalRoutes(localRanks int) int {
	peers := localRanks - 1
	switch {
	case sch.successorOnly:
		return 1
	case sch.SendsInputsLocally():
		return 2 * peers
	}
	return peers
}

// SendsPartialResults reports whether ranks may send partially reduced values, as opposed to only
// inputs and final results.
func (sch *Schedule) SendsPartialResults() bool {
	return SendsPartialResults(sch.Collective, sch.Name, sch.Ranks)
}

// Scratch bounds the scratch space that any rank needs to complete a reduction whose partial results
// cannot be kept in the result buffer.
type Scratch struct {
	Chunks int // partial results held at a time
	Peers  int // ranks whose messages are combined in one reduction, if there are many
}

// Scratch returns the scratch space of a reduction.
func (sch *Schedule) Scratch() Scratch {
	switch {
	case sch.scratch != nil:
		return sch.scratch(sch)
	case sch.partial: // a few partial results at a time, as they pass through
		return Scratch{Chunks: min(sch.Chunks, 2)}
	default: // all inputs of a chunk meet in one reduction
		return Scratch{Peers: sch.Ranks}
	}
}

// Hash returns a hash of the algorithm, its version and all parameters that determine the plan.
func (sch *Schedule) Hash() uint64 {
	h := fnv.New64a()
	fmt.Fprintf(h, "%v %s %d %d %d %d\n", sch.Collective, sch.Name, sch.version, sch.Ranks, sch.Chunks, sch.Root)
	hashRanks(h, sch.Order)
	for _, ranks := range sch.Hosts {
		hashRanks(h, ranks)
	}
	if sch.Hierarchical() {
		for _, owners := range sch.sharding.Owners {
			hashRanks(h, owners)
		}
	}
	for _, site := range sch.Sites {
		fmt.Fprintf(h, "%q", site)
	}
	return h.Sum64()
}

// hashRanks writes a list with its length, so that adjacent lists cannot run into each other.
func hashRanks(w io.Writer, ranks []int) {
	b := make([]byte, 0, 4*len(ranks)+4)
	b = binary.AppendUvarint(b, uint64(len(ranks)))
	for _, r := range ranks {
		b = binary.AppendUvarint(b, uint64(r))
	}
	w.Write(b)
}

// Schedule returns a schedule that generates the steps of p.
func (p Plan) Schedule() *Schedule {
	// The steps may be anything, so a hash of their text takes the place of the version.
	textHash := fnv.New32a()
	textHash.Write(p.appendTo(nil))

	return &Schedule{
		Collective: p.Collective,
		Name:       p.Name,
		Shape:      Shape{Ranks: p.Ranks, Root: p.Root},
		Chunks:     p.Chunks,
		Division:   p.Division,
		direct:     isDirect(p.Name),
		algorithm: algorithm{
			version: int(textHash.Sum32()),
			steps:   func(rank int, _ *Shape) []Step { return p.Steps[rank] },
		},
	}
}
