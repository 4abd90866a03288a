package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
)

// Jobs overlap by starting ahead of their turn. Their messages are the same as if they ran one by one, so the ranks
// need not agree on it (see docs/adr/pipeline.md). The oldest job can always finish, because it never
// needs what a later one holds:
//
//   - The transport matches messages by the sequence number of their job; see transport.Matches.
//   - Each flow has its own routes to the local ranks, and steps take turns on the queues.
//   - A job starts only if all of its job.Demand is available, and keeps that until it completes.

// maxTrafficAhead limits the job.Demand.Traffic of the jobs behind the oldest, which a late receiver may have
// to buffer. It covers three round trips at 400 Gbit/s and 50 µs.
const maxTrafficAhead = 16 << 20

// Start lets j make progress together with the other started jobs, and reports whether it does. That requires room
// beside them. j must have host buffers and satisfy [Runner.CanOverlap]. Start never blocks, and does not access the buffers.
//
// The caller must pass all started jobs to Run, in the same order, before any other one. None of them may write
// memory that another one uses. An error is like one of Run.
func (r *Runner) Start(j *job.Job) (started bool, err error) {
	q := &r.queue
	if q.len == job.MaxInFlight {
		return false, nil
	}
	c, err := r.prepareCall(j)
	if err != nil || !r.hasRoom(c) {
		return false, err
	}

	// Apart from its outbox, the first job uses the same memory as a blocking one.
	size := c.demand.Outbox
	if c.place.Ahead {
		size += c.demand.Scratch
	}
	memory, ok := q.scratch.take(size)
	if !ok {
		return false, nil
	}

	q.push(c)
	return true, c.deferError(r.beginCall(c, memory))
}

// NextIsReady reports whether there is a started job, and Run would complete the first one without waiting.
func (r *Runner) NextIsReady() bool { return r.queue.len > 0 && r.queue.at(0).ready() }

// OnQueued sets the function that Run calls after [Runner.Queued]. It may call Start if the running job has been
// started too. Its error ends the run.
func (r *Runner) OnQueued(startMore func() error) { r.queue.startMore = startMore }

// OnWait sets the function that Run calls whenever it has to wait for a peer or a GPU.
func (r *Runner) OnWait(f func()) { r.control.OnWait = f }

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

// CanOverlap reports whether j can be in flight with other jobs if its buffers are on the host. It cannot while
// it lacks connections.
func (r *Runner) CanOverlap(j *job.Job) bool {
	switch {
	case j.Method.SegmentSize > 0 || r.devices.pending != nil:
		return false
	case r.HasRemoteRanks() && !r.caps.Overlaps:
		return false
	case j.Method.Protocol == job.Steps:
		return r.steps.CanOverlap(j)
	default: // within a host, a large job has no latency to hide
		return j.Method.Protocol == job.Pipelined && r.HasRemoteRanks() && r.connections.includes(j.Program.Peers)
	}
}

// prepareCall returns the next call of the queue, with its demand.
func (r *Runner) prepareCall(j *job.Job) (*call, error) {
	c := r.queue.next(j, j.Method.Protocol == job.Pipelined)
	if !c.isFlow {
		c.demand = r.steps.Prepare(&c.steps, c.onWire.stage(j), &c.place)
		c.demand.Scratch += c.onWire.size()
		return c, nil
	}

	exec := r.host
	if c.place.Ahead {
		exec = c.executor
	}
	if err := c.loop.prepare(j, exec, &r.cfg); err != nil {
		return nil, err
	}
	c.demand = c.loop.demand()
	return c, nil
}

// hasRoom reports whether the transport, the ring and the receivers can take c in addition to the calls in flight.
func (r *Runner) hasRoom(c *call) bool {
	q := &r.queue
	if q.demand.Requests+c.demand.Requests > r.caps.QueueDepth {
		return false
	}

	// The ring guarantees half of its size from the oldest unread fragment on. That may belong to the newest
	// call, so the calls before and after it get half of that each.
	if r.node != nil && q.demand.Staged+c.demand.Staged > r.node.RingSize()/4 {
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
