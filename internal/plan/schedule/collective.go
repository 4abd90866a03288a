package schedule

import (
	"fmt"
	"math"
)

// Collective identifies a collective operation.
type Collective uint8

const (
	// AllReduce leaves the reduction of all ranks' buffers on every rank.
	AllReduce Collective = iota + 1
	// ReduceScatter leaves block r of the reduction on rank r. A plan may use the other blocks as
	// scratch space.
	ReduceScatter
	// AllGather starts with block r on rank r and leaves every block on every rank.
	AllGather
	// Broadcast copies Root's buffer to every rank.
	Broadcast
	// Reduce leaves the reduction of all ranks' buffers on Root.
	Reduce
	// Gather starts with block r on rank r and leaves every block on Root.
	Gather
	// Scatter starts with every block on Root and leaves block r on rank r.
	Scatter
	// AllToAll sends a separate block from every rank to every rank. With P ranks, chunk P·i+j goes
	// from rank i to rank j.
	AllToAll
	// Scan leaves on rank r the reduction of the buffers of ranks 0 to r.
	Scan

	endOfCollectives
)

// traits defines the semantics of a collective. Layout derives all sizes and offsets from it.
type traits struct {
	name           string
	source, result chunkSet
	reduces        bool // inputs are combined by an operator
	prefix         bool // rank r reduces only the inputs of ranks 0 to r
}

// collectives has an element for every possible value of a Collective, so that a lookup needs no bounds check.
// The elements of invalid values are zero.
var collectives = [math.MaxUint8 + 1]traits{
	AllReduce:     {name: "allreduce", source: allChunks, result: allChunks, reduces: true},
	ReduceScatter: {name: "reducescatter", source: allChunks, result: ownChunk, reduces: true},
	AllGather:     {name: "allgather", source: ownChunk, result: allChunks},
	Broadcast:     {name: "broadcast", source: atRoot, result: allChunks},
	Reduce:        {name: "reduce", source: allChunks, result: atRoot, reduces: true},
	Gather:        {name: "gather", source: ownChunk, result: atRoot},
	Scatter:       {name: "scatter", source: atRoot, result: ownChunk},
	AllToAll:      {name: "alltoall", source: outbound, result: inbound},
	Scan:          {name: "scan", source: allChunks, result: allChunks, reduces: true, prefix: true},
}

// A chunkSet specifies which chunks a buffer holds. Each value is a single bit, so that chunkSets can combine
// those of the source and the result.
type chunkSet uint8

const (
	allChunks chunkSet = 1 << iota
	ownChunk           // chunk r on rank r
	atRoot             // all on the root, none elsewhere
	outbound           // AllToAll chunks sent by the rank
	inbound            // AllToAll chunks received by the rank
)

// chunkSets holds the union of the source and the result of each collective.
var chunkSets = func() (sets [len(collectives)]chunkSet) {
	for c, t := range &collectives {
		sets[c] = t.source | t.result
	}
	return sets
}()

// holds reports whether the set contains chunk on the given rank.
func (s chunkSet) holds(chunk, rank, root, ranks int) bool {
	switch s {
	case ownChunk:
		return chunk == rank
	case atRoot:
		return rank == root
	case outbound:
		return chunk/ranks == rank
	case inbound:
		return chunk%ranks == rank
	}
	return true
}

// Collectives returns all collectives.
func Collectives() []Collective {
	var all []Collective
	for c := AllReduce; c < endOfCollectives; c++ {
		all = append(all, c)
	}
	return all
}

// ParseCollective returns the collective with the given name.
func ParseCollective(name string) (Collective, error) {
	for _, c := range Collectives() {
		if name == c.String() {
			return c, nil
		}
	}
	return 0, fmt.Errorf("schedule: unknown collective %q", name)
}

// Valid reports whether c is one of the constants.
func (c Collective) Valid() bool { return c > 0 && c < endOfCollectives }

func (c Collective) traits() *traits { return &collectives[c] }

// String returns the lowercase name of c, as accepted by [ParseCollective].
func (c Collective) String() string {
	if !c.Valid() {
		return fmt.Sprintf("schedule.Collective(%d)", uint8(c))
	}
	return collectives[c].name
}

// Reduces reports whether c applies an operator.
func (c Collective) Reduces() bool { return c.traits().reduces }

// NumInputs returns the number of inputs that are reduced into rank's result.
func (c Collective) NumInputs(rank, ranks int) int {
	if c.traits().prefix {
		return rank + 1
	}
	return ranks
}

// Rooted reports whether c has a root rank.
func (c Collective) Rooted() bool { return chunkSets[c]&atRoot != 0 }

// HasBlocks reports whether the data consists of per-rank blocks. If so, each block is one chunk,
// unless the plan has a [Division].
func (c Collective) HasBlocks() bool { return chunkSets[c]&(ownChunk|outbound) != 0 }

// HasPairBlocks reports whether there is a block for each pair of ranks, as in AllToAll.
func (c Collective) HasPairBlocks() bool { return c.traits().source == outbound }

// Prefix reports whether a rank's result depends only on the ranks up to it.
func (c Collective) Prefix() bool { return c.traits().prefix }

// ScattersBlocks reports whether the result of each rank is only its own block, as in Scatter and ReduceScatter.
func (c Collective) ScattersBlocks() bool { return c.traits().result == ownChunk }

// Replicates reports whether the result of every rank contains every chunk.
func (c Collective) Replicates() bool { return c.traits().result == allChunks }

// ReplicatesBlocks reports whether every rank receives the block of every rank, as in AllGather.
func (c Collective) ReplicatesBlocks() bool { return c.Replicates() && c.HasBlocks() }

// ReplicatesReduction reports whether every rank receives the same reduction, as in AllReduce.
func (c Collective) ReplicatesReduction() bool {
	return c.Replicates() && c.Reduces() && !c.Prefix()
}

// ReducesBlocks reports whether each rank receives one block of a reduction, as in ReduceScatter.
func (c Collective) ReducesBlocks() bool { return c.Reduces() && c.HasBlocks() }

// IsSizedByResult reports whether the result of rank, instead of its source, shows the length of a block or of the whole array.
// That is so if the rank has no source, or receives only its own block.
func (c Collective) IsSizedByResult(rank, root int) bool {
	return c.ScattersBlocks() || (c.traits().source == atRoot && rank != root)
}

// GathersBlocks reports whether each rank's source is only its own block.
func (c Collective) GathersBlocks() bool { return c.traits().source == ownChunk }
