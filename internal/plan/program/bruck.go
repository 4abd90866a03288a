package program

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// MaxMeshRanks is the largest world size for algorithms that connect every pair of ranks.
const MaxMeshRanks = 32

const (
	// MaxSmall is the size in bytes up to which data between hosts runs as a [Sequence]. Copying that much
	// into and out of a message costs less than the progress loop does.
	MaxSmall = 16 << 10
	// MaxBruckBytes limits the total size of all inputs of a Bruck allgather.
	MaxBruckBytes = 1<<20 - 128
	// maxOptionalBruck applies to groups that are small enough for a full mesh. They use a Bruck allgather only if
	// its longest message has at most this many bytes.
	maxOptionalBruck = 64<<10 - 64
)

// UsesBruck reports whether the flat algorithm distributes inputs of inputSize bytes with a Bruck allgather
// instead of sending them directly to every peer. That requires inputs of equal size, all of which the ranks
// need.
func UsesBruck(c schedule.Collective, ranks, inputSize int, uneven bool) bool {
	switch {
	case c.Rooted() || !c.Replicates() || uneven || inputSize > MaxSmall:
		return false
	case ranks > MaxMeshRanks:
		return inputSize*ranks <= MaxBruckBytes
	case c.Prefix(): // a mesh sends half as much
		return false
	}

	isPowerOfTwo := ranks&(ranks-1) == 0
	return ranks > 2 && isPowerOfTwo && inputSize*ranks/2 <= maxOptionalBruck
}

// CompileBruck is like [Compile] for the flat schedule of an AllReduce, an AllGather or a Scan, but the ranks
// obtain each other's inputs with a [schedule.InputExchange]. That needs only O(log n) rounds and connections.
func CompileBruck(sched *schedule.Schedule, rank int) *Program {
	p := newProgram(sched, rank)
	for chunk := range sched.Chunks {
		p.Chunks = append(p.Chunks, chunk)
	}

	exchange := schedule.NewInputExchange(&sched.Shape)
	host := slices.IndexFunc(exchange.Hosts, func(ranks []int) bool { return slices.Contains(ranks, rank) })
	local := exchange.Hosts[host]
	b := bruckSequencer{rank: rank, origins: slices.Concat(exchange.Hosts...)}
	b.reduces = sched.Collective.Reduces()

	// A rank receives each input once and forwards about as many. Growing these slices would take several
	// times their size, on every rank of a host.
	b.Steps = make([]Step, 0, 2*sched.Ranks)
	b.Receives = make([]*Message, 0, sched.Ranks)

	peers := slices.DeleteFunc(slices.Clone(local), func(r int) bool { return r == rank })
	b.sendInput(rank, peers)
	for _, peer := range peers {
		b.receiveInput(peer, peer)
	}
	for _, round := range exchange.Rounds(host, slices.Index(local, rank)) {
		b.addRound(round)
	}

	if b.reduces {
		b.reduceInputs(sched.Collective.NumInputs(rank, sched.Ranks))
		b.ScratchBufs = sched.Ranks
	} else {
		b.Copies = []int32{int32(rank)}
	}
	p.Sequence = b.finish()
	return p
}

// A bruckSequencer builds the sequence of CompileBruck.
type bruckSequencer struct {
	sequencer
	rank    int
	origins []int // by the number of an input in the exchange: its rank
}

// input returns the chunk of the input of origin, and where this rank keeps it.
func (b *bruckSequencer) input(origin int) (chunk int32, loc Location) {
	chunk = int32(origin)
	loc = Location{In: Result}
	if b.reduces {
		chunk = 0
		loc = Location{Scratch, int32(origin)}
	}

	if origin == b.rank {
		loc = Location{In: Source}
	}
	return chunk, loc
}

func (b *bruckSequencer) addRound(round schedule.Round) {
	for _, span := range round.Out {
		for _, origin := range b.origins[span.Lo:span.Hi] {
			b.sendInput(origin, round.To)
		}
	}
	for _, span := range round.In {
		for _, origin := range b.origins[span.Lo:span.Hi] {
			b.receiveInput(origin, round.From)
		}
	}
}

// sendInput appends a step that sends the input of origin to peers, if there are any.
func (b *bruckSequencer) sendInput(origin int, peers []int) {
	if len(peers) == 0 {
		return
	}

	chunk, from := b.input(origin)
	s := Step{Kind: Send, Chunk: chunk, From: []Operand{{Location: from}}, Overwritten: b.reduces}
	for _, peer := range peers {
		s.Messages = append(s.Messages, b.newMessage(peer, false))
	}
	b.Steps = append(b.Steps, s)
}

// receiveInput appends a step that receives the input of origin from peer.
func (b *bruckSequencer) receiveInput(origin, peer int) {
	chunk, to := b.input(origin)
	b.Steps = append(b.Steps, Step{Kind: Copy, Chunk: chunk, From: []Operand{b.receive(peer, false)}, To: to})
}

// reduceInputs appends a step that reduces the inputs of the first ranks into the result.
func (b *bruckSequencer) reduceInputs(ranks int) {
	s := Step{Kind: Reduce, From: make([]Operand, 0, ranks), To: Location{In: Result}, Finish: true}
	for origin := range ranks {
		_, from := b.input(origin)
		s.From = append(s.From, Operand{Location: from})
	}
	b.Steps = append(b.Steps, s)
}
