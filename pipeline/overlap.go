package pipeline

import (
	"context"
	"runtime/debug"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
)

// Jobs overlap when a job starts ahead of its turn, that is, while earlier jobs are still in flight. It sends
// the same messages as if it ran alone, so the ranks need not agree on which jobs overlap. The oldest job can
// always finish, because it never needs anything that a later job holds:
//
//   - The transport matches messages by the sequence number of their job; see transport.Matches.
//   - Each flow has its own routes to the local ranks, and steps take turns on the lanes.
//   - A job starts only if all of its job.Demand is available, and keeps that until it completes.
//
// Short collectives within a host need none of this bookkeeping. They overlap only with each other, as a [Script] each.
//
// Overlapping jobs share their connections, because a connection for each job would multiply sockets and
// handshakes. They are not fused into one job, as in Horovod, because the ranks would need a round trip to agree
// on the jobs to fuse, and blocking calls would pay for it too. And the transport matches the messages, because
// the engine could post a receive only after the message's header has arrived. On RDMA, that would turn one
// latency into three.

// maxTrafficAhead limits the total job.Demand.Traffic, in bytes, of all jobs in flight except the oldest. A
// receiver that has not started those jobs yet may have to buffer their messages. The limit covers three round
// trips at 400 Gbit/s and a latency of 50 µs.
const maxTrafficAhead = 16 << 20

// Start adds j to the jobs that make progress together, and reports whether it has done so. It returns false if
// the jobs in flight leave too little memory or queue space for j, or if j has device buffers and runs better alone; see
// hostcopy.go. j must satisfy [Runner.CanOverlap], and may have device buffers only if the group has remote ranks. Start never
// waits for a peer, and does not access the buffers.
//
// The caller must pass all started jobs to Run or TryFinish, in the order in which it started them, before it runs any other
// job. No started job may write memory that another one uses. After an error, the caller must clean up as after
// an error of Run.
func (r *Runner) Start(j *job.Job) (started bool, err error) {
	q := &r.queue
	if q.len == job.MaxInFlight {
		return false, nil
	}

	c := q.next(j, j.Method.Protocol == job.Pipelined)
	switch {
	case j.OnDevice:
		return r.startOnHostCopy(c)
	case r.devices.pending != nil:
		return false, nil
	default:
		return r.startCall(c, j)
	}
}

// startOnHostCopy is the part of Start for a job with device buffers.
func (r *Runner) startOnHostCopy(c *call) (started bool, err error) {
	j := c.job
	size := staging.StagedSize(j)
	if size > maxHostCopy || j.Program.Mixed() {
		return false, nil
	}

	h := &c.onHost
	h.device, h.queues, err = r.devices.deviceOf(j)
	if err != nil || r.devices.reducingExecutor(h.device, j) != nil {
		return false, err
	}
	if r.devices.pending != nil {
		r.devices.mustLeaveNoWork = true
		return false, nil
	}

	copies := &r.queue.copies
	before := copies.Carver
	if memory, ok := copies.take(max(size, 1), h.device); ok {
		started, err = r.startCall(c, h.stage(j, memory))
	}
	if !started {
		copies.Carver = before
		return false, err
	}

	r.devices.publishInfo(gpuInfo{Path: job.HostReduction.String()})
	return true, err
}

// startCall is the part of Start that makes c run j, which has host buffers.
func (r *Runner) startCall(c *call, j *job.Job) (started bool, err error) {
	q := &r.queue
	if err := r.prepareCall(c, j); err != nil || !r.hasRoom(c) {
		return false, err
	}

	// The oldest job takes only its outbox from q.scratch. Its other scratch memory is that of a blocking job.
	size := c.demand.Outbox
	if c.place.Ahead {
		size += c.demand.Scratch
	}
	memory, ok := q.scratch.take(size, nil)
	if !ok {
		return false, nil
	}

	q.push(c)
	return true, c.deferError(r.beginCall(c, memory))
}

// Send sends what the job that was started last can send at once, provided that it runs as steps and is alone. The messages
// of a series of jobs leave together at the next poll, which takes far fewer system calls.
// After a failure, the next Run returns the error.
func (r *Runner) Send() {
	if q := &r.queue; q.len == 1 && !q.at(0).isFlow {
		r.advance()
	}
}

// Poll advances the started jobs without blocking. It reports false if only Run can complete the first of them, because
// there is none, it runs in the progress loop or on a host copy, or it has failed.
func (r *Runner) Poll() (ok bool) {
	q := &r.queue
	return r.control.Aborted() == nil && q.len > 0 && !q.at(0).needsRun() && r.advance()
}

// advance makes one pass over the started jobs, outside of Run.
func (r *Runner) advance() (ok bool) {
	defer r.abortOnPanic(debug.SetPanicOnFault(true), &ok)

	_, err := r.queue.advance(context.Background())
	if err != nil {
		r.Abort(r.queue.rootCause(err))
	}
	return err == nil
}

// abortOnPanic must be deferred. It restores the handling of faults, and leaves a panic for the next Run to return.
func (r *Runner) abortOnPanic(panicOnFault bool, ok *bool) {
	debug.SetPanicOnFault(panicOnFault)
	if *ok {
		return
	}
	if v := recover(); v != nil {
		r.Abort(job.RecoveredError(v))
	}
}

// TryFinish completes the first started job in place of Run, provided that it is done, and reports whether it has
// completed it. It never blocks. It leaves a job that runs in the progress loop or on a host copy, and any error, to Run.
func (r *Runner) TryFinish() bool {
	q := &r.queue
	if r.control.Aborted() != nil || q.len == 0 {
		return false
	}

	c := q.at(0)
	if c.needsRun() || !c.steps.Done() || !r.finish(c) {
		return false
	}
	q.pop()
	return true
}

// finish completes the result of c, which is done, outside of Run.
func (r *Runner) finish(c *call) (ok bool) {
	defer r.abortOnPanic(debug.SetPanicOnFault(true), &ok)

	err := c.finish(context.Background())
	if err != nil {
		r.Abort(err)
	}
	return err == nil
}

// OnQueued sets the function that a running job calls after another goroutine has called [Runner.Queued]. If
// the running job was itself passed to Start, the function may call Start for further jobs, or Abort.
func (r *Runner) OnQueued(startMore func()) { r.queue.startMore = startMore }

// SetWaiter sets the Waiter that Run calls whenever it has to wait for a peer or a GPU.
func (r *Runner) SetWaiter(w job.Waiter) { r.control.Waiter = w }

// Queued tells a run that there is another job to start. It may be called from any goroutine.
func (r *Runner) Queued() {
	if wasDue := r.queue.queued.Swap(true); !wasDue {
		r.tr.Wake()
	}
}

// HasRemoteRanks reports whether the group has ranks that share no memory with this one.
func (r *Runner) HasRemoteRanks() bool {
	if r.node == nil {
		return r.cfg.WorldSize > 1
	}
	return r.node.HasRemoteRanks
}

// CanOverlap reports whether j may be passed to Start. It ignores the buffers, and returns false as long as a connection
// that j needs has not been opened.
func (r *Runner) CanOverlap(j *job.Job) bool {
	switch {
	case j.Method.SegmentSize > 0 || j.Method.Short:
		return false
	case r.HasRemoteRanks() && !r.caps.Overlaps:
		return false
	case j.Method.Protocol == job.Steps:
		return r.steps.CanOverlap(j)
	default:
		return j.Method.Protocol == job.Pipelined && r.HasRemoteRanks() && r.connections.includes(j.Program.Peers)
	}
}

// prepareCall prepares c, the next call of the queue, to run j, and sets its demand.
func (r *Runner) prepareCall(c *call, j *job.Job) error {
	// The call may advance before the log has begun it, so its spans need their own sequence number.
	c.place.Tracer = &c.tracer
	r.control.Log.TraceAhead(&c.tracer, j.Seq)

	if !c.isFlow {
		c.demand = r.steps.Prepare(&c.steps, c.onWire.stage(j), &c.place)
		c.demand.Scratch += c.onWire.size()
		return nil
	}

	exec := r.host
	if c.place.Ahead {
		exec = c.executor
	}
	if err := c.loop.prepare(j, exec, &r.cfg); err != nil {
		return err
	}
	c.demand = c.loop.demand()
	return nil
}

// hasRoom reports whether c fits beside the calls in flight: in the transport's queues, in this rank's
// blocks in shared memory, and within maxTrafficAhead.
func (r *Runner) hasRoom(c *call) bool {
	q := &r.queue
	if q.demand.Requests+c.demand.Requests > r.caps.QueueDepth {
		return false
	}

	if q.demand.Staged+c.demand.Staged > job.MaxStaged {
		return false
	}

	if !c.place.Ahead {
		return true
	}
	ahead := q.demand.Traffic - q.at(0).demand.Traffic
	return ahead+c.demand.Traffic <= maxTrafficAhead
}

// beginCall begins c in its part of the startedScratch.
func (r *Runner) beginCall(c *call, memory staging.Span) error {
	outbox := memory.Cut(c.demand.Outbox)
	var scratch *staging.Span
	if c.place.Ahead {
		scratch = &memory
	}
	if !c.isFlow {
		c.onWire.alloc(scratch)
		return r.steps.Start(&c.steps, scratch)
	}

	c.loop.carvedOutbox = job.Buffer{Region: outbox.Region, Shared: r.queue.scratch.shared, Off: outbox.Off}
	if scratch != nil {
		c.loop.carveScratch(scratch)
	} else if err := c.loop.allocScratch(); err != nil {
		return err
	}
	c.loop.begin()
	return nil
}
