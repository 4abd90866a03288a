package steps

import (
	"context"
	"errors"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// MaxCalls is the largest number of calls in flight.
	MaxCalls = lane.SlotCount
	// maxBatchBytes limits what the calls in flight stage and keep in slots. It is half of the smallest ring, so
	// that later calls cannot take the room without which an earlier one would never finish.
	maxBatchBytes = 128 << 10
)

// An Engine runs the jobs whose protocol is job.Steps. It is not safe for concurrent use.
//
// A batch is the calls that are in flight together. [Engine.Run] completes the oldest of them, and advances the
// others as far as it can without waiting.
type Engine struct {
	node    *intranode.Node // nil without local peers
	network network
	control *job.Control
	tracer  *record.Tracer

	calls      []*call // the batch, followed by spare ones
	oldest     int     // index in calls of the first call that Run has not completed
	batchSize  int     // number of calls in the batch
	batchBytes int     // see maxBatchBytes
	scratch    []byte  // holds the slots of the batch; its length is the part in use

	operands [program.MaxLocalRanks][]byte // see computeShort
	stream   reduce.HostStream             // for prescaled reductions
	scaled   []reduce.Operand
}

// New returns an Engine that reaches the local ranks through node, which may be nil, and others through tr.
// alloc provides the buffers for tr.
func New(node *intranode.Node, tr transport.Transport, alloc staging.Allocator, control *job.Control) *Engine {
	return &Engine{
		node:    node,
		network: network{tr: tr, alloc: alloc, control: control},
		control: control,
		tracer:  &control.Log.Tracer,
	}
}

// Close releases the buffers. No request may be outstanding.
func (e *Engine) Close() error { return e.network.close() }

// Idle reports whether no call is in flight.
func (e *Engine) Idle() bool { return e.batchSize == 0 }

// Start adds j to the batch, and reports whether it has done so. It refuses unless j is small, there is room and
// its peers are connected. The caller must pass the jobs of a batch to Run in the same order, and no others in
// between. None of them may write memory that another one uses.
func (e *Engine) Start(j *job.Job) (started bool, err error) {
	sequence := j.Program.Sequence
	bytes := (sequence.Sends + sequence.Slots) * lane.WholeLines(j.MaxChunkLen)
	fits := e.batchSize < MaxCalls && j.MaxChunkLen <= program.MaxSmall && e.batchBytes+bytes <= maxBatchBytes
	if !fits || !e.IsConnected(j) {
		return false, nil
	}

	e.batchBytes += bytes
	return true, e.begin(j, false)
}

// Run completes j, whose peers must be connected. After an error, the Engine can only be closed.
func (e *Engine) Run(ctx context.Context, j *job.Job) error {
	if e.Idle() {
		if e.isShort(j) {
			return e.runShort(ctx, j)
		}
		if err := e.begin(j, true); err != nil {
			return err
		}
	}

	c := e.calls[e.oldest]
	if c.job != j {
		return errors.New("pipeline: a job runs before one that was started earlier")
	}
	c.isOldest = true

	for !c.stepsDone {
		if err := e.progress(ctx); err != nil {
			return err
		}
		if c.stepsDone {
			break
		}
		if err := e.idle(ctx, c); err != nil {
			return err
		}
	}

	if err := e.finish(ctx, c); err != nil {
		return err
	}
	e.retire(c)
	return nil
}

// NextIsReady reports whether Run would complete the oldest call without waiting.
func (e *Engine) NextIsReady() bool {
	return !e.Idle() && e.calls[e.oldest].stepsDone && e.calls[e.oldest].unsent == 0
}

// begin adds a call for j to the batch. alone is set if no other one will join it.
func (e *Engine) begin(j *job.Job, alone bool) error {
	if e.batchSize == len(e.calls) {
		e.calls = append(e.calls, new(call))
	}
	c := e.calls[e.batchSize]
	e.batchSize++

	window, err := e.windowSize(j)
	if err != nil {
		return err
	}
	c.reset(j, window)
	c.alone = alone
	c.tracer = nil
	if alone {
		c.tracer = e.tracer
	}
	if c.sequence.Slots > 0 {
		c.slots = e.takeScratch(c.sequence.Slots * c.slotSize())
	}

	// Local ranks number their operations together, so a rank enters even if it has no local messages.
	if e.node != nil {
		c.id = e.node.Enter(j)
	}
	if j.Method.WithinHost {
		return nil
	}
	return e.expectMessages(c)
}

// takeScratch returns n bytes that are valid until the end of the batch.
func (e *Engine) takeScratch(n int) []byte {
	if len(e.scratch)+n > cap(e.scratch) { // earlier calls keep the old memory
		e.scratch = make([]byte, 0, max(len(e.scratch)+n, min(2*cap(e.scratch), maxBatchBytes)))
	}

	start := len(e.scratch)
	e.scratch = e.scratch[:start+n]
	return e.scratch[start:]
}

// progress advances every call as far as it can, and sends what they have buffered.
func (e *Engine) progress(ctx context.Context) error {
	// The messages on a link are in the order of the calls. A call must therefore not use one that an earlier
	// call still needs.
	var busy program.Links
	for _, c := range e.calls[e.oldest:e.batchSize] {
		if c.stepsDone {
			continue
		}
		if err := e.advance(ctx, c, busy); err != nil {
			return err
		}
		busy |= c.linksNeeded()
	}
	return e.network.flush()
}

// passesPerCheck is the number of passes between two checks for cancellation.
const passesPerCheck = 16

// advance runs the steps of c until one cannot proceed or needs a busy link.
func (e *Engine) advance(ctx context.Context, c *call, busy program.Links) error {
	steps := c.sequence.Steps
	for {
		for ; c.next < len(steps); c.next++ {
			s := &steps[c.next]
			if s.Uses&busy != 0 {
				return nil
			}
			if done, err := e.runStep(c, s); !done || err != nil {
				return err
			}
		}

		c.next = 0
		c.pass++
		if c.pass == c.passes {
			c.stepsDone = true
			e.returnLoans(c)
			return nil
		}

		e.node.Notify() // a call with several windows is within a host
		if c.pass%passesPerCheck == 0 {
			if err := e.control.Err(ctx); err != nil {
				return err
			}
		}
	}
}

// runStep runs s on its window of the current pass, and reports whether it has done so.
func (e *Engine) runStep(c *call, s *program.Step) (done bool, err error) {
	w, exists := c.windowOf(s)
	switch {
	case !exists:
		return true, nil
	case s.Kind == program.Send:
		return e.send(c, s, w)
	case s.Kind == program.Copy:
		return e.copy(c, s, w)
	default:
		return e.reduce(c, s, w)
	}
}

// idle does something useful while c, the oldest call, cannot proceed, or else waits until it may be able to.
func (e *Engine) idle(ctx context.Context, c *call) error {
	if e.network.outstanding > 0 {
		if completed, err := e.network.poll(); completed > 0 || err != nil {
			return err
		}
	}
	if c.hasLocalCopies() {
		e.copyLocally(c, localCopyPiece)
		return nil
	}

	// The transport makes no progress during a wait for a local rank, and that rank may depend on this call's
	// sends. They need nothing but their receivers' entry into the call.
	if c.blockedOn >= 0 || c.unsent > 0 {
		return e.waitForNetwork(ctx, c.blockedOn)
	}
	return e.node.Wait(ctx, c.condition)
}

// waitForNetwork blocks until a request may have completed. peer is the rank that the caller needs, or -1.
func (e *Engine) waitForNetwork(ctx context.Context, peer int) error {
	if e.node != nil {
		e.node.Notify()
	}
	return e.network.wait(ctx, peer)
}

// finish completes c, whose steps are done.
func (e *Engine) finish(ctx context.Context, c *call) error {
	for c.unsent > 0 {
		completed, err := e.network.poll()
		if err == nil && completed == 0 {
			err = e.waitForNetwork(ctx, -1)
		}
		if err != nil {
			return err
		}
	}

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
	return nil
}

// retire removes c, the oldest call, from the batch.
func (e *Engine) retire(c *call) {
	c.release()
	e.oldest++
	if e.oldest < e.batchSize {
		return
	}

	e.oldest = 0
	e.batchSize = 0
	e.batchBytes = 0
	e.scratch = e.scratch[:0]
}
