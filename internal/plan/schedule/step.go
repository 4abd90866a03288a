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
	// Load initializes the chunks' accumulators from the chunks. Peer is the rank itself.
	Load
	// Fold reduces the chunks into their accumulators: acc = acc ∘ chunk. Peer is the rank itself.
	Fold
	// RecvLoad initializes the accumulators with data received from Peer.
	RecvLoad
	// RecvFold reduces data received from Peer into the accumulators: acc = acc ∘ incoming.
	RecvFold
	// Store moves the accumulators into the chunks, leaving the accumulators empty. Peer is -1.
	Store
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
}

// String returns the lower-case name of o.
func (o Op) String() string {
	if int(o) < len(opNames) && opNames[o] != "" {
		return opNames[o]
	}
	return fmt.Sprintf("schedule.Op(%d)", uint8(o))
}

// peerless reports whether o's Peer is -1.
func (o Op) peerless() bool { return o == Finish || o == Store }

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
	b = append(b, ':')
	b = strconv.AppendInt(b, int64(s.Hi), 10)

	// An absent peer is omitted only if that is valid, so that the text of a malformed step shows the mistake.
	switch {
	case s.Op == Send:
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
	case Send, Recv:
		// These are valid in every collective.
	case RecvReduce, Finish, Load, Fold, RecvLoad, RecvFold, Store:
		if !p.Collective.Reduces() {
			return fmt.Sprintf("%v has no operator to reduce or finish with", p.Collective)
		}
	default:
		return fmt.Sprintf("unknown operation %d", uint8(s.Op))
	}

	readsItself := s.Op == Load || s.Op == Fold
	switch {
	case s.Op.peerless() && s.Peer != -1:
		return fmt.Sprintf("%v takes no peer: got %d, want -1", s.Op, s.Peer)
	case !s.Op.peerless() && (s.Peer < 0 || s.Peer >= p.Ranks):
		return fmt.Sprintf("peer %d is out of range for %d ranks", s.Peer, p.Ranks)
	case s.Peer != rank && readsItself:
		return fmt.Sprintf("%v reads the rank's own chunks: got peer %d, want %d", s.Op, s.Peer, rank)
	case s.Peer == rank && !readsItself:
		return "the peer is the rank itself"
	case s.Lo < 0 || s.Hi > p.Chunks:
		return fmt.Sprintf("range %d:%d exceeds the plan's %d chunks", s.Lo, s.Hi, p.Chunks)
	case s.Lo >= s.Hi:
		return fmt.Sprintf("chunk range %d:%d is empty", s.Lo, s.Hi)
	}
	return ""
}
