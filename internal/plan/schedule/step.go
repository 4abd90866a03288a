package schedule

import (
	"fmt"
	"strconv"
)

// Op is the operation of a step.
type Op uint8

const (
	// Send sends the chunks to Peer.
	Send Op = iota + 1
	// Recv overwrites the chunks with data received from Peer.
	Recv
	// RecvReduce reduces data received from Peer into the chunks: local = incoming ∘ local.
	RecvReduce
	// Finish applies the operator's final step, such as the division of an average, to fully
	// reduced chunks. Peer is -1.
	Finish
	// Load initializes the chunks' accumulators from the memory of Peer, which may be the rank
	// itself.
	Load
	// Fold reduces Peer's memory into the accumulators: acc = acc ∘ chunk.
	Fold
	// RecvLoad initializes the accumulators with data received from Peer.
	RecvLoad
	// RecvFold reduces data received from Peer into the accumulators: acc = acc ∘ incoming.
	RecvFold
	// Store moves the accumulators into the chunks, leaving the accumulators empty. Peer is -1.
	Store
	// Copy overwrites this rank's chunks with Peer's, through shared memory.
	Copy
	// Put overwrites Peer's chunks with this rank's, through shared memory.
	Put
	// Signal publishes signal number Lo after all earlier steps of the rank. Peer is -1 and Hi is
	// Lo+1.
	Signal
	// Await blocks all later steps until Peer has published signal number Lo. Hi is Lo+1.
	Await
)

var opNames = [...]string{
	Send:       "send",
	Recv:       "recv",
	RecvReduce: "recvreduce",
	Finish:     "finish",
	Load:       "load",
	Fold:       "fold",
	RecvLoad:   "recvload",
	RecvFold:   "recvfold",
	Store:      "store",
	Copy:       "copy",
	Put:        "put",
	Signal:     "signal",
	Await:      "await",
}

// String returns the lower-case name of o.
func (o Op) String() string {
	if int(o) < len(opNames) && opNames[o] != "" {
		return opNames[o]
	}
	return fmt.Sprintf("schedule.Op(%d)", uint8(o))
}

// IsSharedMemory reports whether o is valid only on shared memory.
func (o Op) IsSharedMemory() bool { return o == Copy || o == Put || o == Signal || o == Await }

// IsSync reports whether o is Signal or Await, whose Lo is a signal number instead of a chunk.
func (o Op) IsSync() bool { return o == Signal || o == Await }

// peerless reports whether o's Peer is -1.
func (o Op) peerless() bool { return o == Finish || o == Store || o == Signal }

// A Step is one operation of one rank on the chunks [Lo, Hi).
type Step struct {
	Op           Op
	Peer, Lo, Hi int
}

// String formats the step as in a plan, for example "send 2:3 to 1" or "finish 1:2". Chunk ranges
// are half-open, like Go slice expressions.
func (s Step) String() string { return string(s.append(nil)) }

// append appends the text of s to b.
func (s Step) append(b []byte) []byte {
	b = append(b, s.Op.String()...)
	b = append(b, ' ')
	b = strconv.AppendInt(b, int64(s.Lo), 10)

	// A signal's Hi and an absent peer are omitted only if they are valid, so that the text of a
	// malformed step shows the mistake.
	impliedHi := s.Op.IsSync() && s.Hi == s.Lo+1
	if !impliedHi {
		b = append(b, ':')
		b = strconv.AppendInt(b, int64(s.Hi), 10)
	}

	switch {
	case s.Op == Send || s.Op == Put:
		b = append(b, " to "...)
	case s.Op.peerless() && s.Peer == -1:
		return b
	default:
		b = append(b, " from "...)
	}
	return strconv.AppendInt(b, int64(s.Peer), 10)
}

// problem describes why s is not a well-formed step of rank in p, or returns "".
func (s Step) problem(p *Plan, rank int) string {
	switch s.Op {
	case Send, Recv, Copy, Put:
		// These are valid in every collective.
	case RecvReduce, Finish, Load, Fold, RecvLoad, RecvFold, Store:
		if !p.Collective.Reduces() {
			return fmt.Sprintf("%v has no operator to reduce or finish with", p.Collective)
		}
	case Signal, Await:
		return s.signalProblem(p, rank)
	default:
		return fmt.Sprintf("unknown operation %d", uint8(s.Op))
	}

	mayReadItself := s.Op == Load || s.Op == Fold
	switch {
	case s.Op.peerless() && s.Peer != -1:
		return fmt.Sprintf("%v takes no peer: got %d, want -1", s.Op, s.Peer)
	case !s.Op.peerless() && (s.Peer < 0 || s.Peer >= p.Ranks):
		return fmt.Sprintf("peer %d is out of range for %d ranks", s.Peer, p.Ranks)
	case s.Peer == rank && !mayReadItself:
		return "the peer is the rank itself"
	case s.Lo < 0 || s.Hi > p.Chunks:
		return fmt.Sprintf("range %d:%d exceeds the plan's %d chunks", s.Lo, s.Hi, p.Chunks)
	case s.Lo >= s.Hi:
		return fmt.Sprintf("chunk range %d:%d is empty", s.Lo, s.Hi)
	}
	return ""
}

// signalProblem is like problem for a Signal or Await.
func (s Step) signalProblem(p *Plan, rank int) string {
	switch {
	case s.Op == Signal && s.Peer != -1:
		return fmt.Sprintf("signal takes no peer: got %d, want -1", s.Peer)
	case s.Op == Await && (s.Peer < 0 || s.Peer >= p.Ranks || s.Peer == rank):
		return fmt.Sprintf("peer %d is the rank itself or not one of the %d ranks", s.Peer, p.Ranks)
	case s.Lo < 0 || s.Lo >= MaxSteps || s.Hi != s.Lo+1:
		return fmt.Sprintf("%d:%d is not a valid signal number", s.Lo, s.Hi)
	}
	return ""
}
