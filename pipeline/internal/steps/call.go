package steps

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/sys/shmqueue"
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

	windowSize int // bytes
	passes     int // over the steps; 1 if there is a single window, and then no step lags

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

// A message is the state of a program.Message. Only a loan makes it differ from one window to the next.
type message struct {
	intranode.Fragment // of an incoming message
	// settled is set if no window of the message needs any more work: it has been lent, copied at once, or will
	// be written by the peer.
	settled bool
	turn    uint64 // on a queue, unless the call is alone; see intranode.Turns
}

// reset prepares c, which is new or has been released, for j.
func (c *Call) reset(j *job.Job, windowSize int) {
	sequence := j.Program.Sequence
	c.job = j
	c.sequence = sequence

	c.windowSize = windowSize
	c.passes = 1
	if j.MaxChunkLen > windowSize {
		c.passes = (j.MaxChunkLen+windowSize-1)/windowSize + sequence.MaxLag
	}

	c.pass = 0
	c.stepsDone = false
	c.copies = sequence.Copies
	if len(c.messages) < sequence.NumMessages {
		c.messages = make([]message, sequence.NumMessages)
	}
}

// release drops the references to the caller's memory.
func (c *Call) release() {
	if c.hasLent || c.hasBorrowed {
		clear(c.messages[:c.sequence.NumMessages])
		c.hasLent = false
		c.hasBorrowed = false
	}

	c.job = nil
	c.source = nil
	c.result = nil
}

// Done reports whether [Engine.Finish] may be called.
func (c *Call) Done() bool { return c.stepsDone && c.network.filled == 0 }

// Condition returns what the next step of c needs from a local rank, if that is why it cannot proceed.
func (c *Call) Condition() (condition intranode.Condition, ok bool) {
	return c.condition, !c.stepsDone && c.blockedOn < 0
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

// hasTurn reports whether the earlier calls have finished with the direction of a queue that m takes.
func (c *Call) hasTurn(turns *intranode.Turns, m *program.Message) bool {
	return c.alone || turns.IsNext(c.messages[m.ID].turn)
}

// endTurn follows each local message of c.
func (c *Call) endTurn(turns *intranode.Turns) {
	if !c.alone {
		turns.End()
	}
}

// A window is a range of bytes of a chunk.
type window struct {
	chunk     *job.Chunk
	off, size int
}

// windowOf returns the window on which s works in the current pass, if there is one. An empty chunk has one
// too, because its message shows the receiver that the calls match.
func (c *Call) windowOf(s *program.Step) (w window, exists bool) {
	chunk := &c.job.Chunks[s.Chunk]
	if c.passes == 1 {
		return window{chunk: chunk, size: chunk.Len}, true
	}

	off := (c.pass - s.Lag) * c.windowSize
	exists = off == 0 || (off > 0 && off < chunk.Len)
	return window{chunk: chunk, off: off, size: min(c.windowSize, chunk.Len-off)}, exists
}

// scratchBufSize returns the size in bytes of a scratch buffer, which holds one window.
func (c *Call) scratchBufSize() int { return shmqueue.WholeLines(min(c.windowSize, c.job.MaxChunkLen)) }

// memory returns the bytes of w at loc, which is not Incoming.
func (c *Call) memory(loc program.Location, w window) []byte {
	switch loc.In {
	case program.Source:
		return c.source[w.chunk.Source+w.off:][:w.size]
	case program.Result:
		return c.result[w.chunk.Result+w.off:][:w.size]
	default:
		return c.scratchBufs[int(loc.N)*c.scratchBufSize():][:w.size]
	}
}

// envelope returns the envelope of a local message with the chunk of w.
func (c *Call) envelope(w window) intranode.Envelope {
	return intranode.Envelope{Call: c.id, Length: w.chunk.Len}
}

// The receiver of a chunk reads one window while the sender stages the next, so a chunk should have several. Each
// costs a message, and a context switch if the ranks share a CPU. That is likely only for more than two.
const (
	windowsPerChunk = 4
	minWindow       = maxShort
	minCrowdWindow  = 64 << 10
	// passesPerRing is the number of passes whose fragments fit in a ring. A rank is at most two ahead of the
	// slowest, and shmqueue.Ring guarantees only half of its size.
	passesPerRing = 4
	// These limits let a window's operands and result stay in the L2 cache.
	maxPairWindow = 32 << 10
	maxWindow     = 128 << 10
)

// windowSize returns the size in bytes of the windows of j. It is the same on all ranks.
func (e *Engine) windowSize(j *job.Job) (int, error) {
	if !j.Method.WithinHost || j.MaxChunkLen <= maxShort {
		return j.MaxChunkLen, nil
	}

	share := (j.MaxChunkLen / windowsPerChunk) &^ (minWindow - 1)
	if j.Layout.IsAllToAllV() {
		share = maxPairWindow // a rank does not know the longest chunk
	}
	size := min(max(share, minWindow), maxPairWindow)
	if j.Layout.Ranks > 2 {
		size = min(max(share, minCrowdWindow), maxWindow)
	}

	capacity := e.node.RingSize() / passesPerRing / max(j.Program.Sequence.Fanout, 1)
	size = min(size, capacity) &^ (shmqueue.CacheLine - 1)
	if j.Reducer == nil {
		return size, nil
	}

	if j.Layout.Elem > capacity {
		return 0, fmt.Errorf("pipeline: elements have %d bytes, but %s on %d ranks can stage only %d; select another algorithm",
			j.Layout.Elem, j.Program.Schedule.Name, j.Layout.Ranks, capacity)
	}
	return j.Layout.WholeElements(size), nil
}
