package program

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/schedule"
)

// Program is one rank's part of a plan, ready to run. It is immutable and may be shared.
//
// Its parts run one after the other. Each is either a flow of messages, whose operations run as soon as they can, or a list of
// operations on memory that ranks share, which run in order.
type Program struct {
	Schedule *schedule.Schedule
	Rank     int
	// Hash identifies the plan: equal on all ranks that run the same one.
	Hash uint64
	// Chunks are those that this rank has to do with, by their numbers in the plan. Operations name them by their index here.
	Chunks []int
	Parts  []Part
	// Peers are the ranks with which it exchanges messages, ascending.
	Peers []int
	// Signals is how many the rank gives on shared memory.
	Signals int
	// Flat says that every rank sends each other all it has, and nothing else.
	Flat          bool
	shared, mixed bool
}

// Part is a flow, or operations on shared memory: never both.
type Part struct {
	Flow      *Flow
	SharedOps []Op
	Spans     [][]Op // Direct, cut behind each signal
}

// Op is one step on one chunk.
type Op struct {
	Kind  Kind
	Chunk int32 // index in Program.Chunks; the number of a Signal or Await
	Peer  int32 // of a Send or Receive
	// From are the operands: of a Send and a Copy one, of a Fold one or more in the order in which they are combined. Of an Await, the
	// ranks that are awaited.
	From []Location
	// To is where the result goes, and Also are places that get a copy of it.
	To     Location
	CopyTo []Location
	// Finish is set on a Fold that completes the chunk, and applies the operator's closing step.
	Finish bool

	// Of a flow: Deps are the operations on the same chunk that must be done before. Next are those that wait for this one and run by
	// themselves, as all do but sends and receives. Frees are operations whose slots nobody needs after this one, and Takes those that
	// have received what it is the first to add.
	Deps, Next, Frees, Consumes []int32
}

// Kind is what an Op does.
type Kind uint8

// The kinds of operations.
const (
	Send    Kind = iota // From to Peer
	Receive             // what Peer sends into To
	Reduce              // To = From[0] ∘ From[1] ∘ …
	Copy                // To = From[0]
	Signal              // on shared memory: all earlier operations of this rank happen before
	Await               // all later ones happen after the same signal of other ranks
)

// Location is where a value of the operation's chunk is.
type Location struct {
	In Storage
	N  int32 // of Slot: the operation that the slot belongs to; of Sources and Results: the rank
}

// Storage is a kind of Place.
type Storage uint8

// The kinds of places.
const (
	Nowhere    Storage = iota
	Source             // this rank's source buffer
	Result             // its result buffer
	Slot               // scratch memory for one sub-chunk
	PeerSource         // another rank's source buffer, in shared memory
	PeerResult         // another rank's result buffer
)

// Flow is the operations of a part that sends and receives.
type Flow struct {
	Ops   []Op
	Out   []Route // sends, by destination
	In    []Route // receives, by source
	Roots []int32 // operations that run by themselves and wait for nothing
	// Slots is how many operations have a slot of their own, and Held how many slots a sub-chunk of every chunk holds at most, beside those
	// that a message has just arrived in.
	Slots, PeakSlots int
}

// Route is the order in which operations use the connections to or from one peer.
type Route struct {
	Peer int
	Ops  []int32
}

// UsesSharedMemory reports whether the program works on other ranks' memory.
func (p *Program) UsesSharedMemory() bool { return p.shared }

// Mixed reports whether some rank sends messages and some rank works on shared memory.
func (p *Program) Mixed() bool { return p.mixed }

// Compile makes rank's program of a rule whose plan schedule.Check accepts, from what that rank does alone.
func Compile(sched *schedule.Schedule, rank int) (*Program, error) {
	return compile(sched, rank, false)
}

// CompileStaged is Compile for a rank whose buffers are where messages and the processor do not reach. Chunks are copied from the
// source to slots, and from slots to the result, and all else happens there. The program must be one of messages alone.
func CompileStaged(sched *schedule.Schedule, rank int) (*Program, error) {
	return compile(sched, rank, true)
}

func compile(sched *schedule.Schedule, rank int, staged bool) (*Program, error) {
	if rank < 0 || rank >= sched.Ranks {
		return nil, fmt.Errorf("program: rank %d of a plan for %d ranks", rank, sched.Ranks)
	}
	p := &Program{Schedule: sched, Rank: rank, Hash: sched.Hash(), Flat: sched.Name == "flat", mixed: sched.Mixed()}
	c := newCompiler(p, sched.Steps(rank), staged)
	for _, group := range groupSteps(c.steps) {
		var part Part
		var err error
		if group.shared {
			p.shared = true
			part.SharedOps, err = c.compileShared(group.steps)
		} else {
			part.Flow, err = c.compileFlow(group.steps)
		}
		if err != nil {
			return nil, fmt.Errorf("program: rank %d: %w", rank, err)
		}
		p.Parts = append(p.Parts, part)
	}
	c.copyLocalChunks()
	for i := range p.Parts {
		p.Parts[i].Spans = splitAtSignals(p.Parts[i].SharedOps)
	}
	return p, nil
}
