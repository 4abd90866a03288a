package intranode

import (
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/reduce"
)

// MaxShort is the length in bytes up to which a chunk has one piece and is never lent.
const MaxShort = lane.MinMappedChunk - 1

// IsShort reports whether j, whose ranks all share memory, runs as a Script.
func IsShort(j *job.Job) bool { return j.MaxChunkLen <= MaxShort && SuitsScript(j.Program, j.Wire) }

// SuitsScript reports whether the jobs with the program p and the given wire datatype, which may be nil, run as a Script if
// no chunk is longer than MaxShort. All ranks of p must share memory.
//
// A script and steps can exchange most messages, but not those of a prescaled reduction: a script scales its input before
// it sends it, and steps leave that to the receiver. For such a reduction, the result is therefore the same on all ranks.
func SuitsScript(p *program.Program, wire *job.Wire) bool {
	chunksAreBlocks := p.Schedule.Division == nil && (p.Schedule.Collective.HasBlocks() || p.Schedule.Chunks == 1)
	return p.Sequence.OneHop && chunksAreBlocks && (wire == nil || wire.From == wire.To)
}

// A Role says which blocks this rank sends and receives in a [Script]. It is immutable, and serves calls of any length.
type Role struct {
	// SourceBlocks and ResultBlocks are the numbers of blocks in this rank's buffers: 0 if it lacks that buffer, the number of
	// ranks if the buffer has a block for each, and otherwise 1.
	SourceBlocks, ResultBlocks int

	n                    *Node
	check                job.CheckFunc
	sends, receives      []leg
	ownSource, ownResult int // indices of this rank's own block in the two buffers
	hasInPlaceForm       bool
	copiesOwn            bool // the own block goes unchanged to the result

	// These fields describe a reduction.
	reducer    *reduce.Reducer // nil unless this rank reduces
	operands   int
	ownOperand int         // index of this rank's input among the operands, or -1
	inputs     int         // the argument for reduce.Reducer.Reduce
	prescaled  reduce.Type // of the elements, or 0 unless the ranks scale their inputs
}

// A leg is a send or a receive of a Role.
type leg struct {
	lane  *Lane
	block int // index in the source for a send, and in the result for a receive

	// readers is the number of consecutive sends of the block that begin with this one. It is 0 for the later ones.
	readers int
	operand int // for a receive, its index among the operands of the reduction
}

// NewRole returns this rank's role in p, which [SuitsScript] must accept. reducer is nil unless the collective reduces.
// check explains a mismatch. NewRole may be called from any goroutine.
func (n *Node) NewRole(p *program.Program, reducer *reduce.Reducer, wire *job.Wire, check job.CheckFunc) *Role {
	// With blocks of one byte, a length is a number of blocks, and an offset is an index.
	layout := p.Schedule.Layout(1, 1)
	r := &Role{
		SourceBlocks:   layout.SourceLen(p.Rank),
		ResultBlocks:   layout.ResultLen(p.Rank),
		n:              n,
		check:          check,
		copiesOwn:      len(p.Sequence.Copies) > 0,
		ownOperand:     -1,
		hasInPlaceForm: !layout.Collective.HasPairBlocks(),
	}
	if r.SourceBlocks > 1 {
		r.ownSource = p.Rank
	}
	if r.ResultBlocks > 1 {
		r.ownResult = p.Rank
	}
	if wire != nil {
		r.prescaled = wire.From
	}

	for i := range p.Sequence.Steps {
		step := &p.Sequence.Steps[i]
		r.addLegs(step, &layout, p.Chunks[step.Chunk])
		if step.Kind == program.Reduce {
			r.reducer = reducer
			r.operands = len(step.From)
		}
		if step.Finish {
			r.inputs = layout.Collective.NumInputs(p.Rank, layout.Ranks)
		}
	}
	return r
}

// addLegs adds the messages of step, which works on the given chunk of layout.
func (r *Role) addLegs(step *program.Step, layout *schedule.Layout, chunk int) {
	_, source, result := layout.Locate(r.n.Rank, chunk)

	readers := len(step.Messages)
	for _, m := range step.Messages {
		r.sends = append(r.sends, leg{lane: r.n.LaneOf(m), block: source, readers: readers})
		readers = 0
	}

	for i, from := range step.From {
		if from.Message != nil {
			r.receives = append(r.receives, leg{lane: r.n.LaneOf(from.Message), block: result, operand: i})
		} else if step.Kind == program.Reduce {
			r.ownOperand = i
		}
	}
}

// Blocks is a buffer that is divided into blocks.
type Blocks struct {
	Data []byte // nil while the script has no buffers

	length  int   // of the buffer in bytes
	isWhole bool  // it is a single block
	size    int   // of each block in bytes, if ends is nil
	ends    []int // the byte offsets at which the blocks end
}

// Divide gives b a length in bytes and count blocks. If they are several, they end at the given byte offsets or, if those are nil,
// have size bytes each.
func (b *Blocks) Divide(length, count, size int, ends []int) {
	b.length = length
	b.isWhole = count <= 1
	b.size = size
	b.ends = ends
}

// offset returns the byte offset of block i.
func (b *Blocks) offset(i int) int {
	switch {
	case i == 0:
		return 0
	case b.ends == nil:
		return i * b.size
	}
	return b.ends[i-1]
}

// at returns block i.
func (b *Blocks) at(i int) []byte {
	if b.isWhole {
		return b.Data
	}
	return b.Data[b.offset(i):b.offset(i+1)]
}

// A jobRole is the role of a job.
type jobRole struct {
	program *program.Program
	reducer *reduce.Reducer
	role    *Role
}
