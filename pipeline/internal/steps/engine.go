package steps

import (
	"context"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/hoststream"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// An Engine runs the jobs whose protocol is job.Steps. It is not safe for concurrent use.
//
// [Engine.Run] runs a job by itself. For a job that overlaps with others, the caller polls and waits instead:
//
//	Prepare -> Start -> Advance and Call.Complete, until Call.Done -> Finish
type Engine struct {
	node    *intranode.Node // nil without local peers
	tr      transport.Transport
	conns   []transport.Conn // by rank; nil if not connected
	control *job.Control
	tracer  *record.Tracer

	// A call uses this memory if Start is given no scratch memory.
	pool        pool
	scratchBufs []byte

	// These belong to Run.
	call        Call
	place       job.Place
	completions [16]transport.Completion

	stream hoststream.Stream // for prescaled reductions
	scaled []reduce.Operand
}

// New returns an Engine that reaches the local ranks through node, which may be nil, and others through tr.
// alloc provides the buffers for tr.
func New(node *intranode.Node, tr transport.Transport, alloc staging.Allocator, control *job.Control) *Engine {
	tracer := &control.Log.Tracer
	return &Engine{
		node:    node,
		tr:      tr,
		control: control,
		tracer:  tracer,
		pool:    pool{alloc: alloc},
		call:    Call{alone: true},
		place:   job.Place{Tracer: tracer},
	}
}

// Reserve allocates buffers until the pool has the given number. Later calls then need not register memory.
func (e *Engine) Reserve(buffers int) error { return e.pool.reserve(buffers) }

// Abandon drops the references to the caller's memory that a failed Run has left.
func (e *Engine) Abandon() {
	e.call = Call{alone: true}
}

// Close releases the buffers. No request may be outstanding.
func (e *Engine) Close() error { return staging.CloseAll(e.pool.blocks) }

// AddPeer makes conn the connection to a rank that is not local. A call leaves no request outstanding on conn
// when it ends, so the progress loop can use the same connection.
func (e *Engine) AddPeer(rank int, conn transport.Conn) {
	for len(e.conns) <= rank {
		e.conns = append(e.conns, nil)
	}
	e.conns[rank] = conn
}

// IsConnected reports whether AddPeer has been called for all ranks in RemotePeers(j).
func (e *Engine) IsConnected(j *job.Job) bool {
	if j.Method.WithinHost {
		return true
	}

	for _, rank := range j.Program.Sequence.Peers {
		hasConn := rank < len(e.conns) && e.conns[rank] != nil
		if !hasConn && !e.isLocal(rank) {
			return false
		}
	}
	return true
}

// RemotePeers returns the ranks to which j needs connections.
func (e *Engine) RemotePeers(j *job.Job) []int {
	return slices.DeleteFunc(slices.Clone(j.Program.Sequence.Peers), e.isLocal)
}

func (e *Engine) isLocal(rank int) bool { return e.node.Lane(rank, 0) != nil }

// Run completes j, whose peers must be connected. No other job may be in flight. After an error, the Engine can
// only be closed.
func (e *Engine) Run(ctx context.Context, j *job.Job) error {
	if j.Method.Short {
		return e.node.RunJob(ctx, j)
	}
	return e.runCall(ctx, j)
}

// runCall implements Run with steps.
func (e *Engine) runCall(ctx context.Context, j *job.Job) error {
	piece, err := e.pieceSize(j)
	if err != nil {
		return err
	}
	c := &e.call
	e.reset(c, j, &e.place, piece)
	if err := e.Start(c, nil); err != nil {
		return err
	}

	for {
		if _, err := e.Advance(ctx, c); err != nil {
			return err
		}
		if c.hasRunSteps() {
			return e.Finish(ctx, c)
		}
		if err := e.idle(ctx, c); err != nil {
			return err
		}
	}
}

// maxStarted is the length in bytes of the longest chunk within a host that Prepare accepts. A loan is copied at once, and
// copying a longer one would hold up a caller that is waiting for something else.
const maxStarted = 4 << 20

// CanOverlap reports whether j, which is not short, may be passed to Prepare. Between hosts, it must have one piece and connected peers.
func (e *Engine) CanOverlap(j *job.Job) bool {
	_, err := e.pieceSize(j)
	if j.Method.WithinHost {
		return err == nil && j.MaxChunkLen <= maxStarted
	}
	return j.MaxChunkLen <= program.MaxSmall && e.IsConnected(j)
}

// Prepare makes c a call for j at the given place, and returns what it needs. It sends nothing.
func (e *Engine) Prepare(c *Call, j *job.Job, place *job.Place) job.Demand {
	piece, _ := e.pieceSize(j) // CanOverlap has checked the error
	e.reset(c, j, place, piece)
	demand := c.network.demand()
	demand.Scratch += c.sequence.ScratchBufs * c.scratchBufSize()

	// A long call needs the lanes and all blocks, so no other call may be in flight with it.
	c.alone = j.Method.WithinHost && j.MaxChunkLen > intranode.MaxShort
	if c.alone {
		demand.Staged = job.MaxStaged
		return demand
	}
	demand.Staged = 1

	isLocal := func(m *program.Message) bool { return e.isLocal(m.Peer) }
	for i := range c.sequence.Steps {
		if slices.ContainsFunc(c.sequence.Steps[i].Messages, isLocal) {
			demand.Staged += job.WholePool / e.node.Capacity(j.MaxChunkLen)
		}
	}
	return demand
}

func (e *Engine) reset(c *Call, j *job.Job, place *job.Place, pieceSize int) {
	c.reset(j, pieceSize, e.node)
	c.place = place
	c.network.reset(e, c)
}

// Start begins the prepared call c. scratch holds the memory that Prepare has asked for. If scratch is nil, c
// uses the Engine's own memory, which only one call may do at a time.
func (e *Engine) Start(c *Call, scratch *staging.Span) error {
	j := c.job
	c.source = j.Source.Bytes(0, j.SourceLen)
	c.result = j.Result.Bytes(0, j.ResultLen)

	scratchBytes := c.sequence.ScratchBufs * c.scratchBufSize()
	if scratch != nil {
		c.scratchBufs = scratch.Cut(scratchBytes).Bytes
	} else {
		if len(e.scratchBufs) < scratchBytes {
			e.scratchBufs = make([]byte, scratchBytes)
		}
		c.scratchBufs = e.scratchBufs
	}

	// Local ranks number their operations together, so a rank enters even if it has no local messages.
	if e.node != nil {
		c.id = e.node.Enter(j)
		if !c.alone {
			e.takeTurns(c)
		}
	}
	return c.network.start(scratch)
}

// takeTurns puts the local messages of c behind those of the earlier calls.
func (e *Engine) takeTurns(c *Call) {
	for _, m := range c.sequence.Sends {
		if l := c.messages[m.ID].lane; l != nil {
			c.messages[m.ID].turn = l.Sends.Take()
		}
	}
	for _, m := range c.sequence.Receives {
		if l := c.messages[m.ID].lane; l != nil {
			c.messages[m.ID].turn = l.Receives.Take()
		}
	}
}

// passesPerAdvance is the most passes that one call of Advance makes. It then checks for cancellation.
const passesPerAdvance = 16

// Advance runs the steps of c for a limited time or until one cannot proceed, and posts their messages. It returns the number of steps.
func (e *Engine) Advance(ctx context.Context, c *Call) (ran int, err error) {
	steps := c.sequence.Steps
	for !c.stepsDone {
		for ; c.next < len(steps); c.next++ {
			done, err := e.runStep(c, &steps[c.next])
			if err != nil {
				return ran, err
			}
			if !done {
				return ran, c.network.flush()
			}
			ran++
		}

		e.endPass(c)
		if c.pass%passesPerAdvance == 0 { // only within a host
			c.blockOn(e.node.MetCondition())
			return ran, e.control.Err(ctx)
		}
	}
	return ran, c.network.flush()
}

// endPass follows the last step of each pass.
func (e *Engine) endPass(c *Call) {
	c.next = 0
	c.pass++
	if c.pass == c.passes {
		c.stepsDone = true
		e.returnLoans(c)
		return
	}
	e.node.Nudge() // a call with several pieces is within a host
}

// runStep runs s on its piece of the current pass, and reports whether it has done so.
func (e *Engine) runStep(c *Call, s *program.Step) (done bool, err error) {
	p, exists := c.pieceOf(s)
	switch {
	case !exists:
		return true, nil
	case s.Kind == program.Send:
		return e.send(c, s, p)
	case s.Kind == program.Copy:
		return e.copy(c, s, p)
	default:
		return e.reduce(c, s, p)
	}
}

// idle does something useful while c, which is alone, cannot proceed, or else waits until it may be able to.
func (e *Engine) idle(ctx context.Context, c *Call) error {
	if c.network.outstanding > 0 {
		if completed, err := e.poll(c); completed > 0 || err != nil {
			return err
		}
	}
	if c.hasLocalCopies() {
		e.copyLocally(c, localCopyPiece)
		return nil
	}

	// If the call has sends in flight, wait for the network first, even if the next step needs a local rank. The
	// transport makes no progress during a wait in shared memory, and the local rank may depend on those sends.
	// Waiting for them cannot deadlock, because they complete as soon as their receivers have entered the call.
	if peer := c.RemotePeer(); peer >= 0 {
		if err := e.waitForNetwork(ctx, peer); err != nil {
			return err
		}
		_, err := e.poll(c) // c cannot advance before it has seen the completion
		return err
	}
	return e.node.Wait(ctx, c.condition)
}

// poll handles the available completions, which all belong to c, and returns their number.
func (e *Engine) poll(c *Call) (int, error) {
	completed, err := e.tr.Poll(e.completions[:])
	if completed == 0 || err != nil {
		return 0, err
	}

	for i := range e.completions[:completed] {
		if err := c.Complete(&e.completions[i]); err != nil {
			return 0, err
		}
	}
	e.control.Log.SetWaitingFor(-1)
	return completed, nil
}

// waitForNetwork blocks until a request may have completed. peer is the rank that the caller needs.
func (e *Engine) waitForNetwork(ctx context.Context, peer int) error {
	if e.node != nil {
		e.node.Notify()
	}
	if e.control.Spin(peer, false) {
		return nil
	}
	if err := e.control.BeforeWait(ctx); err != nil {
		return err
	}

	e.control.Log.SetWaitingFor(peer)
	if err := e.tr.Wait(ctx); err != nil {
		return e.control.CauseOr(ctx, err)
	}
	return nil
}

// Finish completes c, whose steps have run. It does not block after Call.Done has returned true.
func (e *Engine) Finish(ctx context.Context, c *Call) error {
	for c.hasLocalCopies() {
		e.copyLocally(c, c.job.MaxChunkLen)
	}
	if c.hasLent {
		if err := e.node.AwaitLoans(ctx); err != nil {
			return err
		}
	}

	if e.node != nil {
		e.node.Notify()
	}
	c.release()
	return nil
}
