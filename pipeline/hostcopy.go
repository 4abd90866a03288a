package pipeline

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// A started job with device buffers overlaps with other jobs by running on a copy in pinned host memory. Between its two
// copies, it is an ordinary host job. The device makes those copies while the network carries the other jobs:
//
//	job 1   load |== network ==| store
//	job 2        load |======= network ==| store
//	job 3                   wait event | load |== network ==| store
//
// Jobs are loaded in order, and no job sends anything before all earlier ones are loaded. The first messages of the jobs
// therefore leave in the order of the calls, as they do for host buffers.

const (
	// hostCopiesSize is the size in bytes of the memory for all host copies. It holds the oldest job and maxTrafficAhead.
	hostCopiesSize = 32 << 20

	// maxHostCopy is the size in bytes of the largest host copy. A longer job runs alone, because it has enough sub-chunks to
	// hide its own copies behind the network.
	maxHostCopy = hostCopiesSize / 4
)

// copySpanID identifies the span of a load or a store. It differs from the IDs of a staging.Queue, which count from 0.
const copySpanID = 1 << 63

// A copyPhase is the state of a hostCopy. It passes through the phases in this order.
type copyPhase int

const (
	unused        copyPhase = iota // the job has host buffers
	awaitingEvent                  // the program's own device work has not finished
	loading
	loaded
	storing
	stored
)

// A hostCopy stands in for the device buffers of a started job.
type hostCopy struct {
	phase    copyPhase
	original *job.Job
	job      job.Job // original, on the copy
	device   reduce.Device
	queues   *deviceQueues

	// The copies bypass the queues and use their streams, because a queue would trace them as a part of the running job.
	tracer *record.Tracer
	marker uint64 // follows the load or the store
}

// stage returns a copy of j whose buffers are in the given memory, which must have staging.StagedSize(j) bytes.
func (h *hostCopy) stage(j *job.Job, memory staging.Span) *job.Job {
	h.phase = awaitingEvent
	h.original = j
	staging.StageIn(&h.job, j, job.Buffer{Region: memory.Region, Off: memory.Off, Host: memory.Bytes})
	return &h.job
}

// isPending reports whether the job cannot proceed until the device has done something.
func (h *hostCopy) isPending() bool {
	return h.phase == awaitingEvent || h.phase == loading || h.phase == storing
}

// tryLoad begins to copy the source to the host, provided that the wait event has completed.
func (h *hostCopy) tryLoad() error {
	j := h.original
	if j.WaitEvent != nil {
		if done, err := h.device.QueryEvent(j.WaitEvent); !done || err != nil {
			return err
		}
	}

	h.phase = loading
	return h.copy(h.queues.out.Stream, h.job.Source.Memory(0, j.SourceLen), j.Source.Memory(0, j.SourceLen))
}

// store begins to copy the result to the device.
func (h *hostCopy) store() error {
	j := h.original
	stream := h.queues.in.Stream

	h.phase = storing
	err := h.copy(stream, j.Result.Memory(0, j.ResultLen), h.job.Result.Memory(0, j.ResultLen))
	if err != nil || j.DoneEvent == nil {
		return err
	}
	return stream.Record(j.DoneEvent)
}

func (h *hostCopy) copy(stream reduce.Stream, dst, src mem.Memory) (err error) {
	h.tracer.Begin(observe.Copying, copySpanID, dst.Len())
	if err := stream.Copy(dst, src); err != nil {
		return err
	}
	h.marker, err = stream.Mark()
	return err
}

// poll enters the next phase if the load or the store has completed.
func (h *hostCopy) poll() error {
	stream, next := h.queues.out.Stream, loaded
	if h.phase == storing {
		stream, next = h.queues.in.Stream, stored
	}

	reached, err := stream.Completed()
	if reached < h.marker || err != nil {
		return err
	}
	h.tracer.End(observe.Copying, copySpanID)
	h.phase = next
	return nil
}

// advanceLoads begins the loads that are due and handles those that have completed. It updates q.ready, and returns
// the number of events.
func (q *progressQueue) advanceLoads() (events int, err error) {
	for i := q.ready; i < q.len; i++ {
		h := &q.at(i).onHost
		if h.phase != awaitingEvent {
			continue
		}
		if err := h.tryLoad(); err != nil {
			return 0, err
		}
		if h.phase == awaitingEvent {
			break
		}
		events++
	}

	for ; q.ready < q.len; q.ready++ {
		h := &q.at(q.ready).onHost
		if h.phase == loading {
			if err := h.poll(); err != nil {
				return 0, err
			}
		}
		if h.isPending() {
			break
		}
		events++
	}
	return events, nil
}

// advanceStores begins the stores of the leading calls that have finished on their host copies, and handles the stores that have
// completed. It returns the number of events. A store does not wait for the earlier calls to leave the queue, which would cost
// each call several passes of the progress loop.
func (q *progressQueue) advanceStores(ctx context.Context) (events int, err error) {
	for i := range q.ready {
		c := q.at(i)
		h := &c.onHost
		before := h.phase

		switch {
		case h.phase == stored:
		case h.phase == storing:
			err = h.poll()
		case h.phase == loaded && c.err == nil && c.hasRun():
			err = c.finishAndStore(ctx)
		default:
			return events, nil
		}

		if err != nil {
			return 0, err
		}
		if h.phase != before {
			events++
		}
	}
	return events, nil
}

// finishAndStore completes the result of c on its host copy, and begins to copy it to the device.
func (c *call) finishAndStore(ctx context.Context) error {
	if err := c.finish(ctx); err != nil {
		return err
	}
	c.asleep = true // it has no request left
	return c.onHost.store()
}

// awaitsCopy reports whether the queue must poll a device instead of sleeping.
//
// If the oldest call needs a local rank, the later calls do not count. Their wait events may take long, and only the ordinary wait
// notices that a local rank is gone.
func (q *progressQueue) awaitsCopy() bool {
	oldest := q.at(0)
	if oldest.onHost.isPending() {
		return true
	}
	if q.ready == q.len {
		return false
	}

	_, needsLocalRank := oldest.condition()
	return !needsLocalRank
}
