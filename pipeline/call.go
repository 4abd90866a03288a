package pipeline

import (
	"context"
	"errors"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
	"github.com/ringo-ccl/ringo/pipeline/internal/steps"
	"github.com/ringo-ccl/ringo/transport"
)

// A call is a job in a progressQueue. It gives the queue one set of methods for both kinds of job: a flow,
// which a loop runs, and a sequence of steps, which the steps.Engine runs.
type call struct {
	engine *steps.Engine
	job    *job.Job
	place  job.Place
	demand job.Demand

	// Where its memory ends in progressQueue.scratch and in progressQueue.copies.
	scratchEnd, copyEnd staging.Mark

	events int   // in the current pass over the queue
	asleep bool  // only a completion of the transport lets it progress
	err    error // an error that is returned only once the call is the oldest; see deferError

	isFlow bool
	loop   loop       // if isFlow is set
	steps  steps.Call // otherwise
	onWire wireCopy   // if job.Method.OnCopy is set
	onHost hostCopy   // if the job was started and has device buffers

	// A job that starts while earlier jobs are in flight uses these, because the oldest job is using the Runner's.
	executor *executor
	tracer   record.Tracer
}

func newCall(s *shared, index int) *call {
	c := &call{engine: s.steps, place: job.Place{Index: uint8(index)}}
	c.executor = newCPUExecutor(&c.tracer)
	c.onHost.tracer = &c.tracer
	c.loop = loop{shared: s, place: &c.place}
	if s.node != nil {
		c.loop.local = s.node.NewFlow()
	}
	return c
}

// deferError postpones an error that cannot affect the calls before c. It then stops c, saves err until c is
// the oldest call, and returns nil. It returns any other error unchanged.
//
// Suppose that calls 1 and 2 are in flight, and a peer closes its group after call 1. Call 2 gets
// ErrPeerClosed. But the peer has done its part of call 1, which must still be allowed to succeed.
func (c *call) deferError(err error) error {
	if !c.place.Ahead || !errors.Is(err, transport.ErrPeerClosed) {
		return err
	}
	c.err = err
	c.asleep = true
	return nil
}

// post does all that c can do before the transport is polled.
func (c *call) post(ctx context.Context) (err error) {
	if c.isFlow {
		c.events, err = c.loop.post()
		return err
	}

	c.onWire.load()
	c.events, err = c.engine.Advance(ctx, &c.steps)
	_, needsLocalRank := c.steps.Condition()
	c.asleep = !needsLocalRank
	return err
}

// complete handles the completion of a request of c.
func (c *call) complete(done *transport.Completion) error {
	if done.Err != nil || c.err != nil {
		return done.Err
	}

	c.events++
	c.asleep = false
	if c.isFlow {
		return c.loop.complete(done)
	}
	return c.steps.Complete(done)
}

// settle ends a pass over the queue, and returns the number of events that c has had in it.
func (c *call) settle() (events int, err error) {
	events = c.events
	c.events = 0
	if !c.isFlow || c.asleep {
		return events, nil
	}

	l := &c.loop
	more, err := l.settle(events > 0)
	events += more
	mustPoll := l.executor.busy() || (l.program.Mixed() && !l.finished())
	c.asleep = events == 0 && !mustPoll
	return events, err
}

// needsRun reports whether only Runner.Run can complete c.
func (c *call) needsRun() bool { return c.isFlow || c.onHost.phase != unused || c.err != nil }

// done reports whether c needs no further pass of the progress loop.
func (c *call) done() bool {
	if c.onHost.phase != unused {
		return c.onHost.phase == stored
	}
	return c.hasRun()
}

// hasRun reports whether finish may be called.
func (c *call) hasRun() bool {
	if c.isFlow {
		return c.loop.finished()
	}
	return c.steps.Done()
}

// finish completes the result of c.
func (c *call) finish(ctx context.Context) error {
	if c.isFlow {
		return c.loop.end(ctx)
	}

	if err := c.engine.Finish(ctx, &c.steps); err != nil {
		return err
	}
	c.onWire.store()
	return nil
}

// condition returns the event in shared memory that c is waiting for. ok is false if c is not blocked by a
// local rank in this way.
func (c *call) condition() (condition intranode.Condition, ok bool) {
	if c.isFlow {
		return c.loop.missingPeer()
	}
	return c.steps.Condition()
}

// blockedOn returns the rank that c is most likely waiting for, or -1.
func (c *call) blockedOn() int {
	switch condition, ok := c.condition(); {
	case ok:
		return condition.Rank()
	case !c.isFlow:
		return c.steps.RemotePeer()
	case c.loop.posting:
		return c.loop.blockedOn()
	default: // the last local rank has just begun the flow
		return -1
	}
}
