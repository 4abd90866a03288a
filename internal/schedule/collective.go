package schedule

import "fmt"

// Collective says what a plan makes of the ranks' buffers. The table below has a row for each.
type Collective uint8

const (
	// AllReduce leaves the reduction of all ranks' buffers on every rank.
	AllReduce Collective = iota + 1
	// ReduceScatter leaves block r of the reduction on rank r. The other blocks of a rank's buffer are scratch space to the plan.
	ReduceScatter
	// AllGather starts with block r on rank r and leaves every block on every rank.
	AllGather
	// Broadcast starts with everything on the plan's Root and leaves it on every rank.
	Broadcast
	// Reduce leaves the reduction of all ranks' buffers on Root.
	Reduce
	// Gather starts with block r on rank r and leaves every block on Root.
	Gather
	// Scatter starts with every block on Root and leaves block r on rank r.
	Scatter
	// AllToAll starts with a block for every rank on each rank, and leaves on each the blocks that are for it. With P ranks, chunk
	// P·i+j goes from rank i to rank j.
	AllToAll
	// Scan leaves on rank r the reduction of the buffers of ranks 0 to r.
	Scan

	endOfCollectives
)

// A row is all that tells a collective from others. Whoever needs to know more asks Layout.
type traits struct {
	name           string
	source, result chunkSet
	reduces        bool // contributions are combined by an operator
	prefix         bool // of the ranks up to each, not of all
}

var collectives = [endOfCollectives]traits{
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

// chunkSet says which chunks of the whole array a buffer holds.
type chunkSet uint8

const (
	allChunks chunkSet = iota + 1 // all
	ownChunk                      // of rank r, chunk r
	atRoot                        // all on the root, none elsewhere
	outbound                      // of an AllToAll: those from the rank
	inbound                       // and those to it
)

// holds reports whether this part of the array, on rank, has the chunk.
func (p chunkSet) holds(chunk, rank, root, ranks int) bool {
	switch p {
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

// Collectives lists all.
func Collectives() (all []Collective) {
	for c := AllReduce; c < endOfCollectives; c++ {
		all = append(all, c)
	}
	return all
}

// Valid reports whether c is one of the constants.
func (c Collective) Valid() bool { return c > 0 && c < endOfCollectives }

func (c Collective) traits() *traits {
	if !c.Valid() {
		return &traits{}
	}
	return &collectives[c]
}

// String returns the lower-case name of c, as [ParseCollective] reads it.
func (c Collective) String() string {
	if !c.Valid() {
		return fmt.Sprintf("schedule.Collective(%d)", uint8(c))
	}
	return collectives[c].name
}

// Reduces reports whether c applies an operator.
func (c Collective) Reduces() bool { return c.traits().reduces }

// NumInputs is how many ranks' contributions the result on rank has, of a collective that reduces.
func (c Collective) NumInputs(rank, ranks int) int {
	if c.traits().prefix {
		return rank + 1
	}
	return ranks
}

// Rooted reports whether one rank, the Root, has another part in c than the others.
func (c Collective) Rooted() bool { return c.traits().source == atRoot || c.traits().result == atRoot }

// HasBlocks reports whether the array consists of a block for each rank: the plan's chunks are these blocks.
func (c Collective) HasBlocks() bool {
	r := c.traits()
	return r.source == ownChunk || r.result == ownChunk || c.HasPairBlocks()
}

// HasPairBlocks reports whether there is a block for each pair of ranks.
func (c Collective) HasPairBlocks() bool { return c.traits().source == outbound }

// ParseCollective returns the collective of that name.
func ParseCollective(name string) (Collective, error) {
	for _, c := range Collectives() {
		if name == c.String() {
			return c, nil
		}
	}
	return 0, fmt.Errorf("schedule: no collective is named %q", name)
}
