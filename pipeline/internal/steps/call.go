package steps

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
	"github.com/ringo-ccl/ringo/transport"
)

// A Call is a job in flight. It can be reused after [Engine.Finish].
type Call struct {
	job      *job.Job
	sequence *program.Sequence
	place    *job.Place
	id       intranode.Call
	alone    bool // no other call can be in flight with it

	source, result, scratchBufs []byte

	pieceSize int // bytes
	passes    int // over the steps; 1 if there is a single piece, and then no step lags

	// The position of the call.
	pass, next int      // next is an index in sequence.Steps
	operands   [][]byte // those of the next step that have arrived
	stepsDone  bool
	copies     []int32 // the rest of sequence.Copies
	copied     int     // bytes of copies[0]

	// The reason why the next step cannot proceed: a remote rank, or else -1 and a condition in shared memory.
	blockedOn int
	condition intranode.Condition

	messages    []message // by program.Message.ID
	hasLent     bool
	hasBorrowed bool

	network network
}

// A message is the state of a program.Message during a call. Only a lent message keeps any state from one piece
// to the next.
type message struct {
	lane *intranode.Lane // nil for a message between hosts

	intranode.Fragment // of an incoming message
	// settled is set if no piece of the message needs any more work: it has been lent, copied at once, or will
	// be written by the peer.
	settled bool
	shared  bool   // it is lent, and its lender may copy a part
	turn    uint64 // on a lane, unless the call is alone; see intranode.Turns
}

// reset prepares c, which is new or has been released, for j.
func (c *Call) reset(j *job.Job, pieceSize int, node *intranode.Node) {
	sequence := j.Program.Sequence
	if c.sequence != sequence {
		c.setSequence(sequence, node)
	}
	c.job = j

	c.pieceSize = pieceSize
	c.passes = 1
	if j.MaxChunkLen > pieceSize {
		c.passes = (j.MaxChunkLen+pieceSize-1)/pieceSize + sequence.MaxLag
	}

	c.pass = 0
	c.stepsDone = false
	c.copies = sequence.Copies
}

// setSequence sets what depends only on the sequence.
func (c *Call) setSequence(sequence *program.Sequence, node *intranode.Node) {
	c.sequence = sequence
	if len(c.messages) < sequence.NumMessages {
		c.messages = make([]message, sequence.NumMessages)
	}

	for _, m := range sequence.Sends {
		c.messages[m.ID].lane = node.Lane(m.Peer, m.Lane)
	}
	for _, m := range sequence.Receives {
		c.messages[m.ID].lane = node.Lane(m.Peer, m.Lane)
	}
}

// release drops the references to the caller's memory.
func (c *Call) release() {
	if c.hasLent || c.hasBorrowed {
		for i := range c.messages[:c.sequence.NumMessages] {
			m := &c.messages[i]
			*m = message{lane: m.lane}
		}
		c.hasLent = false
		c.hasBorrowed = false
	}

	c.job = nil
	c.source = nil
	c.result = nil
}

// Done reports whether [Engine.Finish] may be called.
func (c *Call) Done() bool {
	_, isLending := c.loanCondition()
	return c.hasRunSteps() && !isLending
}

func (c *Call) hasRunSteps() bool { return c.stepsDone && c.network.filled == 0 }

// loanCondition returns what to wait for, if c has lent a buffer that is not yet returned.
func (c *Call) loanCondition() (condition intranode.Condition, outstanding bool) {
	if !c.hasLent {
		return condition, false
	}
	return c.network.engine.node.LoanCondition()
}

// Condition returns what the next step of c needs from a local rank, if that is why it cannot proceed.
func (c *Call) Condition() (condition intranode.Condition, ok bool) {
	switch {
	case c.hasLent && c.stepsDone:
		// The borrowers may have returned the loan since Done has looked. The caller must not sleep on the transport then.
		if condition, outstanding := c.loanCondition(); outstanding {
			return condition, true
		}
		return c.network.engine.node.MetCondition(), true
	default:
		return c.condition, !c.stepsDone && c.blockedOn < 0
	}
}

// RemotePeer returns the remote rank that c is waiting for, or -1.
func (c *Call) RemotePeer() int {
	if !c.stepsDone && c.blockedOn >= 0 {
		return c.blockedOn
	}
	return c.network.receiver()
}

// Complete handles the completion of a request of c.
func (c *Call) Complete(done *transport.Completion) error { return c.network.complete(done) }

// hasTurn reports whether m is next on its lane, in the direction that turns describes. It is not while an
// earlier call still has messages to send or receive there.
func (c *Call) hasTurn(turns *intranode.Turns, m *program.Message) bool {
	return c.alone || turns.IsNext(c.messages[m.ID].turn)
}

// endTurn lets the next message use the lane. It must be called after each local message of c.
func (c *Call) endTurn(turns *intranode.Turns) {
	if !c.alone {
		turns.End()
	}
}

// A piece is a range of bytes of a chunk.
type piece struct {
	chunk     *job.Chunk
	off, size int
}

// pieceOf returns the piece on which s works in the current pass. exists is false if s has nothing to do in
// this pass. An empty chunk still has one piece, because its message lets the receiver check that the calls
// match.
func (c *Call) pieceOf(s *program.Step) (p piece, exists bool) {
	chunk := &c.job.Chunks[s.Chunk]
	if c.passes == 1 {
		return piece{chunk: chunk, size: chunk.Len}, true
	}

	off := (c.pass - s.Lag) * c.pieceSize
	exists = off == 0 || (off > 0 && off < chunk.Len)
	return piece{chunk: chunk, off: off, size: min(c.pieceSize, chunk.Len-off)}, exists
}

// scratchBufSize returns the size in bytes of a scratch buffer, which holds one piece.
func (c *Call) scratchBufSize() int { return lane.WholeLines(min(c.pieceSize, c.job.MaxChunkLen)) }

// memory returns the bytes of p at loc, which is not Incoming.
func (c *Call) memory(loc program.Location, p piece) []byte {
	switch loc.In {
	case program.Source:
		return c.source[p.chunk.Source+p.off:][:p.size]
	case program.Result:
		return c.result[p.chunk.Result+p.off:][:p.size]
	default:
		return c.scratchBufs[int(loc.N)*c.scratchBufSize():][:p.size]
	}
}

// envelope returns the envelope of a local message with the chunk of p.
func (c *Call) envelope(p piece) intranode.Envelope {
	return intranode.Envelope{Call: c.id, Length: p.chunk.Len}
}

// A long chunk is divided into pieces, so that the receiver can read one piece while the sender stages the next. Each
// piece costs a message, however, and also a context switch if the ranks share a CPU. Sharing is likely only with more
// than two ranks. Only two ranks therefore use pieces of minPiece bytes, and only for chunks of up to maxFinelyDivided.
const (
	minPiece         = intranode.MaxShort
	maxFinelyDivided = 64 << 10
)

// pieceSize returns the size in bytes of the pieces of j. It is the same on all ranks.
func (e *Engine) pieceSize(j *job.Job) (int, error) {
	if !j.Method.WithinHost || j.MaxChunkLen <= intranode.MaxShort {
		return j.MaxChunkLen, nil
	}

	size := e.node.MaxPiece()
	isLengthAgreed := !j.Layout.IsAllToAllV() // a rank does not know the longest chunk
	if j.Layout.Ranks == 2 && j.MaxChunkLen <= maxFinelyDivided && isLengthAgreed {
		size = minPiece
	}
	if j.Reducer == nil {
		return size, nil
	}

	if j.Layout.Elem > size {
		return 0, fmt.Errorf("pipeline: elements have %d bytes, but %s on %d ranks can stage only %d; select another algorithm",
			j.Layout.Elem, j.Program.Schedule.Name, j.Layout.Ranks, size)
	}
	return j.Layout.WholeElements(size), nil
}
