package pipeline

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/transport"
)

// pollBatch is the maximum number of completions per poll.
const pollBatch = 64

// cancelCheckInterval is the number of busy loop iterations between checks for cancellation.
const cancelCheckInterval = 64

// A progressQueue holds the calls in flight and runs the progress loop for all of them. They complete in order.
// A blocking flow runs as the only call in the queue. overlap.go describes how further calls are admitted.
type progressQueue struct {
	shared
	calls      [job.MaxInFlight]*call // by place, used cyclically; nil until first used
	first, len int
	ready      int            // the number of leading calls whose sources are on the host; only they may post
	demand     job.Demand     // the sum over the calls
	scratch    startedScratch // in shared.memory
	copies     startedScratch // for the hostCopy of each call

	startMore func()      // see Runner.OnQueued
	queued    atomic.Bool // startMore is due

	waiter      mixedWaiter
	pacer       spinwait.Pacer // paces the polling of a device; reset by every event
	completions [pollBatch]transport.Completion
}

// at returns the ith call in flight. The oldest is number 0.
func (q *progressQueue) at(i int) *call { return q.calls[uint(q.first+i)%job.MaxInFlight] }

// next returns a call for j that push may add to the queue, which must not be full.
func (q *progressQueue) next(j *job.Job, isFlow bool) *call {
	index := (q.first + q.len) % job.MaxInFlight
	if q.calls[index] == nil {
		q.calls[index] = newCall(&q.shared, index)
	}

	c := q.calls[index]
	c.job = j
	c.isFlow = isFlow
	c.demand = job.Demand{}
	c.asleep = false
	c.err = nil
	c.onHost.phase = unused

	c.place.Ahead = q.len > 0
	c.place.Tracer = &q.control.Log.Tracer
	return c
}

// push adds c, which next has returned, to the end of the queue.
func (q *progressQueue) push(c *call) {
	if q.ready == q.len && !c.onHost.isPending() {
		q.ready++
	}

	c.scratchEnd = q.scratch.Mark()
	c.copyEnd = q.copies.Mark()
	q.demand.Requests += c.demand.Requests
	q.demand.Staged += c.demand.Staged
	q.demand.Traffic += c.demand.Traffic
	q.len++
}

// pop removes the oldest call.
func (q *progressQueue) pop() {
	c := q.at(0)
	q.scratch.FreeTo(c.scratchEnd)
	q.copies.FreeTo(c.copyEnd)
	q.demand.Requests -= c.demand.Requests
	q.demand.Staged -= c.demand.Staged
	q.demand.Traffic -= c.demand.Traffic
	q.len--
	q.ready = max(q.ready-1, 0) // after a failure, c may never have been ready

	if q.len == 0 { // start over, so that a repeated series of jobs finds its memory allocated and cached
		q.first = 0
		q.scratch.reset()
		q.copies.reset()
		return
	}
	q.first = (q.first + 1) % job.MaxInFlight

	oldest := q.at(0)
	oldest.place.Ahead = false
	if oldest.isFlow && oldest.loop.pacesSends && oldest.err == nil { // only the oldest call may send parts; see postPart
		oldest.asleep = false
	}
}

// runFlow runs the flow of j on exec. The queue must be empty, and the peers connected.
func (q *progressQueue) runFlow(ctx context.Context, j *job.Job, exec *executor, cfg *Config) error {
	c, err := q.prepareFlow(j, exec, cfg)
	if err != nil {
		return err
	}
	onDevices, err := c.loop.beginOnDevices(ctx)
	if err != nil {
		return err
	}
	if !onDevices {
		c.loop.begin()
	}

	q.push(c)
	return q.runOldest(ctx)
}

// runOnDevices is like runFlow for a flow whose routes are all local, but does not fall back to host memory.
// If it returns false and a nil error, no rank has sent anything.
func (q *progressQueue) runOnDevices(ctx context.Context, j *job.Job, exec *executor, cfg *Config) (done bool, err error) {
	c, err := q.prepareFlow(j, exec, cfg)
	if err != nil {
		return false, err
	}
	c.loop.withinHost = true
	if agreed, err := c.loop.beginOnDevices(ctx); !agreed || err != nil {
		return false, err
	}

	q.push(c)
	return true, q.runOldest(ctx)
}

// prepareFlow returns the next call, for the flow of j in the memory of exec. It sends nothing.
func (q *progressQueue) prepareFlow(j *job.Job, exec *executor, cfg *Config) (*call, error) {
	c := q.next(j, true)
	if err := c.loop.prepare(j, exec, cfg); err != nil {
		return nil, err
	}
	return c, c.loop.allocScratch()
}

// runOldest completes the oldest call, and advances the others meanwhile.
func (q *progressQueue) runOldest(ctx context.Context) error {
	c := q.at(0)
	if c.err != nil {
		return c.err
	}

	if err := q.progressUntilDone(ctx, c); err != nil {
		return err
	}
	if c.onHost.phase == unused { // otherwise it has finished before its store
		if err := c.finish(ctx); err != nil {
			return err
		}
	}
	q.pop()
	return nil
}

// progressUntilDone advances all calls until c, the oldest, is done.
func (q *progressQueue) progressUntilDone(ctx context.Context, c *call) error {
	for iteration := 1; !c.done(); iteration++ {
		events, err := q.progress(ctx)
		switch {
		case err != nil:
		case events == 0 && !c.done():
			err = q.wait(ctx)
		case iteration%cancelCheckInterval == 0:
			err = q.control.Err(ctx)
		}
		if err != nil {
			return q.rootCause(err)
		}
	}
	return nil
}

// progress does everything that is possible without blocking, and returns the number of events that it
// has processed. One pass advances many sub-chunks of many calls, each in a different stage.
func (q *progressQueue) progress(ctx context.Context) (events int, err error) {
	if q.queued.Load() {
		q.queued.Store(false)
		q.startMore()
		if err := q.control.Aborted(); err != nil {
			return 0, err
		}
	}
	return q.advance(ctx)
}

// advance is like progress, but starts no further calls.
func (q *progressQueue) advance(ctx context.Context) (events int, err error) {
	if q.ready < q.len {
		if events, err = q.advanceLoads(); err != nil {
			return 0, err
		}
	}

	// Post what is ready, oldest first. The transport writes nothing before it is polled, so the messages
	// for one peer leave together.
	for i := range q.ready {
		c := q.at(i)
		if c.asleep {
			continue
		}
		if err := c.deferError(c.post(ctx)); err != nil {
			return 0, err
		}
	}
	if q.node != nil {
		q.node.Notify()
	}

	// Handle what has been sent or received. This starts the reductions.
	if err := q.poll(); err != nil {
		return 0, err
	}

	// Handle what has been reduced or copied. The next pass sends it.
	for i := range q.ready {
		n, err := q.at(i).settle()
		if err != nil {
			return 0, err
		}
		events += n
	}
	if q.at(0).onHost.phase != unused {
		n, err := q.advanceStores(ctx)
		if err != nil {
			return 0, err
		}
		events += n
	}

	if events > 0 {
		q.control.Log.SetWaitingFor(-1)
		q.pacer.Reset()
	}
	return events, nil
}

// poll passes the completions of the transport to their calls.
func (q *progressQueue) poll() error {
	oldest := q.at(0)
	if oldest.job.Method.WithinHost {
		return nil
	}
	polled, err := q.tr.Poll(q.completions[:])
	if err != nil {
		return err
	}

	completions := q.completions[:polled]
	if l := &oldest.loop; oldest.isFlow && l.executor.receivesOnDevice(l.job) { // such a flow runs alone
		l.noteReceives(completions)
	}
	for i := range completions {
		done := &completions[i]
		c := q.calls[job.IndexOf(done.ID)]
		if err := c.deferError(c.complete(done)); err != nil {
			return err
		}
	}
	return nil
}

// rootCause returns the error to report for a run that has failed with err. If two ranks make calls of
// different sizes, a message may be too long for its receive, which breaks the connection with ErrTruncated. A
// post can report that error before the loop has handled the peer's fingerprint. rootCause therefore looks for
// a fingerprint that has already arrived, and returns the mismatch that it shows. If there is none, it returns
// err.
func (q *progressQueue) rootCause(err error) error {
	for errors.Is(err, transport.ErrTruncated) {
		polled, _ := q.tr.Poll(q.completions[:]) // the run has failed already
		if polled == 0 {
			break
		}

		for i := range q.completions[:polled] {
			done := &q.completions[i]
			if done.Err != nil {
				continue
			}
			c := q.calls[job.IndexOf(done.ID)]
			if !c.isFlow || requestID(done.ID).kind() != fingerprintReceived {
				continue
			}
			if mismatch := c.loop.completeFingerprint(done); mismatch != nil {
				return mismatch
			}
		}
	}
	return err
}

// drain discards the completions of the closed transport, and releases the calls' on-demand registrations.
func (q *progressQueue) drain() {
	// The completions come first, because a region cannot be closed while a request uses it.
	for {
		polled, err := q.tr.Poll(q.completions[:])
		if polled == 0 || err != nil {
			break
		}
	}

	for q.len > 0 {
		l := &q.at(0).loop
		for i := range l.windows {
			_ = l.deregister(&l.windows[i]) // the failure has already been reported
		}
		q.pop()
	}
	clear(q.calls[:]) // a call that has not finished still refers to the caller's buffers
}
