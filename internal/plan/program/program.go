package program

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A Program is one rank's part of a plan in executable form. It is immutable and safe for
// concurrent use.
//
// It has one or both of two forms, which send the same data and compute the same results.
type Program struct {
	Schedule *schedule.Schedule
	Rank     int
	// Hash identifies the plan. It is the same on all ranks.
	Hash uint64
	// Chunks lists the numbers of the plan's chunks that this rank uses. Op.Chunk and Step.Chunk index it.
	Chunks []int
	// Flow is the form whose operations run as soon as their dependencies allow. It is nil for a direct
	// algorithm and for the result of [CompileBruck].
	Flow *Flow
	// Sequence is the form whose steps run in order. It is nil unless [schedule.Schedule.InOrder] holds.
	Sequence *Sequence
	// Peers lists, in ascending order, the ranks that the flow needs connections to.
	Peers []int
	mixed bool
}

// An Op is an operation on one chunk.
type Op struct {
	Kind  Kind
	Chunk int32 // index in Program.Chunks
	Peer  int32 // for Send and Receive
	// From lists the operands: one for Send and Copy, and one or more in reduction order for
	// Reduce.
	From []Location
	// To is the destination.
	To Location
	// Finish marks a Reduce that completes the chunk and applies the operator's final step.
	Finish bool
	// Final marks a Send or Receive of a value that is not reduced any further.
	Final bool

	// Route is the index in Flow.Out of a Send, or in Flow.In of a Receive.
	Route int32

	// The remaining fields hold indexes into Flow.Ops.
	Deps     []int32 // operations on the same chunk that must complete first
	Next     []int32 // dependents other than sends and receives
	Frees    []int32 // operations whose scratch buffers are freed when this one completes
	Consumes []int32 // receives whose data this operation is the first to reduce
}

func (o *Op) isMessage() bool { return o.Kind == Send || o.Kind == Receive }

// Kind is the type of an Op.
type Kind uint8

// The kinds of operations.
const (
	Send    Kind = iota // send From[0] to Peer
	Receive             // receive from Peer into To
	Reduce              // To = From[0] ∘ From[1] ∘ …
	Copy                // To = From[0]
	Decode              // convert the finished value in the result, in place; see [Encoded]
)

// A Location identifies the memory that holds a value of an operation's chunk.
type Location struct {
	In Storage
	N  int32 // the owning operation for Scratch
}

// Storage is the kind of memory that a Location refers to.
type Storage uint8

// The kinds of storage.
const (
	Nowhere  Storage = iota
	Source           // this rank's source buffer
	Result           // this rank's result buffer
	Scratch          // scratch memory for one sub-chunk
	Incoming         // a message, which a [Step] reads where it has arrived
)

// A Flow is the dependency graph of a message-passing program.
type Flow struct {
	Ops   []Op
	Out   []Route // sends, by destination
	In    []Route // receives, by source
	Roots []int32 // reductions and copies without dependencies
	// ScratchBufs is the number of operations that allocate a scratch buffer. PeakScratchBufs is the
	// maximum number in use when one sub-chunk of every chunk is processed, excluding receives that await
	// reduction.
	ScratchBufs, PeakScratchBufs int
	// InputRoutes is the number of routes in Out that send from the source buffer over a connection.
	InputRoutes int
	// ScratchRoutes is the number of routes in In that receive into scratch buffers.
	ScratchRoutes int
	// Converges is true if Route.Senders exceeds 1 for some route.
	Converges bool
}

// A Route lists, in order, the sends to one peer or the receives from it.
type Route struct {
	Peer int
	// Local is true if the messages travel through shared memory instead of a connection.
	Local bool
	// Inputs marks a local route that carries the sender's unmodified inputs to reductions. Messages on a route
	// stay in order, so inputs have their own route. Otherwise the inputs of one window would have to wait behind
	// the results of the previous window.
	Inputs bool
	// Senders is the number of ranks whose messages converge on the receiver of this route. It is 0 if this route
	// does not count among them, for example because it is local; see [schedule.Schedule.Senders].
	Senders int
	Ops     []int32
}

// Mixed reports whether this rank exchanges messages with other ranks of its host through shared memory,
// instead of through the transport. Unlike [schedule.Shape.Mixed], it is false on a rank that has a host to
// itself.
func (p *Program) Mixed() bool { return p.mixed }

// Compile returns the program for rank, using only that rank's steps. The plan of sched must pass
// verify.Check.
func Compile(sched *schedule.Schedule, rank int) (*Program, error) {
	return CompileFor(sched, rank, Plain)
}

// A Mode determines where a program keeps intermediate values. Only Plain yields a [Sequence].
type Mode uint8

const (
	// Plain works in the result buffer wherever possible.
	Plain Mode = iota
	// Staged is for buffers that cannot be sent or reduced in place. The program copies chunks from
	// the source to scratch buffers, works only on scratch buffers and copies them to the result.
	Staged
	// Widened is for partial results that are wider than the buffers' elements. They stay in scratch buffers,
	// and only finished values are written to the result.
	Widened
	// Encoded is like Widened, but finished values keep the encoding of partial results, which is shorter than the
	// buffers' elements. They are written to the result and forwarded from there, so they take no scratch buffers.
	// A Decode follows all other operations on each chunk of the result.
	Encoded
)

// CompileFor is like Compile for the given mode.
func CompileFor(sched *schedule.Schedule, rank int, mode Mode) (*Program, error) {
	if rank < 0 || rank >= sched.Ranks {
		return nil, fmt.Errorf("program: rank %d is out of range for a plan with %d ranks", rank, sched.Ranks)
	}

	p := newProgram(sched, rank)
	c := newCompiler(p, sched.Steps(rank), mode)
	if err := c.compile(); err != nil {
		return nil, fmt.Errorf("program: rank %d: %w", rank, err)
	}

	if sched.InOrder() && mode == Plain {
		p.Sequence = newSequence(c.ops, sched)
	}
	if !sched.Direct() {
		p.Flow = newFlow(c.ops, sched.LocalRanks(rank), sched.SendsInputsLocally())
		p.Flow.countSenders(sched, rank)
		p.Peers = p.Flow.connectedPeers()
	}
	return p, nil
}

// newProgram returns a program of rank that has neither form yet.
func newProgram(sched *schedule.Schedule, rank int) *Program {
	return &Program{
		Schedule: sched,
		Rank:     rank,
		Hash:     sched.Hash(),
		mixed:    len(sched.LocalRanks(rank)) > 1, // the list includes rank itself
	}
}
