package staging

import (
	"context"
	"runtime"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// NoID is the ID of work whose completion needs no handling.
const NoID = ^uint64(0)

// A Queue tracks the completion of work posted to a reduce.Stream. Each item has an ID, chosen by
// the caller, that Poll returns once the item completes.
//
// A marker follows each item on the stream, and its number is the item's sequence number. The stream
// works in order, so two counters describe the state of all items:
//
//	1 ... done | done+1 ... posted
//	 complete  |      pending
//
// Copy, Convert, Reduce and Flush advance posted, and Poll advances done.
type Queue struct {
	reduce.Stream
	tracer       *trace.Tracer
	stage        trace.Stage
	second       bool     // see NewQueue
	posted, done uint64   // sequence numbers
	pending      []uint64 // IDs of incomplete work, oldest first
}

// NewQueue returns a queue on a new stream of d, traced as stage s. If two queues share a stage,
// one must set second to keep their spans distinct.
func NewQueue(d reduce.Device, tracer *trace.Tracer, s trace.Stage, second bool) (*Queue, error) {
	stream, err := d.NewStream()
	if err != nil {
		return nil, err
	}
	return &Queue{Stream: stream, tracer: tracer, stage: s, second: second}, nil
}

// NewCPUQueue returns a queue that works synchronously on the calling goroutine, traced as stage s.
func NewCPUQueue(tracer *trace.Tracer, s trace.Stage) *Queue {
	return &Queue{Stream: new(reduce.HostStream), tracer: tracer, stage: s}
}

// Copy enqueues a copy from src to dst.
func (q *Queue) Copy(id uint64, dst, src mem.Memory) error {
	q.begin(id, dst.Len())
	if err := q.Stream.Copy(dst, src); err != nil {
		return err
	}
	return q.mark()
}

// Convert enqueues a conversion from src to dst. See reduce.Convert.
func (q *Queue) Convert(id uint64, dst mem.Memory, to reduce.Type, src mem.Memory, from reduce.Type, factor float64) error {
	q.begin(id, dst.Len())
	if err := q.Stream.Convert(dst, to, src, from, factor); err != nil {
		return err
	}
	return q.mark()
}

// Reduce enqueues a reduction of xs into dst. See reduce.Reducer.
func (q *Queue) Reduce(id uint64, r *reduce.Reducer, dst mem.Memory, ranks int, xs ...mem.Memory) error {
	q.begin(id, dst.Len())
	if err := q.Stream.Reduce(r, dst, ranks, xs...); err != nil {
		return err
	}
	return q.mark()
}

// Flush enqueues a marker that completes after all earlier work. It moves no data, so it has no span.
func (q *Queue) Flush(id uint64) error {
	q.pending = append(q.pending, id)
	return q.mark()
}

// begin records the next item, which writes n bytes. It precedes the stream's call, because a CPU stream
// does the work during that call.
func (q *Queue) begin(id uint64, n int) {
	q.tracer.Begin(q.stage, q.spanID(q.posted+1), n)
	q.pending = append(q.pending, id)
}

// mark enqueues the marker that ends an item.
func (q *Queue) mark() (err error) {
	q.posted, err = q.Mark()
	return err
}

// spanID returns a trace ID for an item that is unique within the stage.
func (q *Queue) spanID(seq uint64) uint64 {
	if q.second {
		return seq<<1 | 1
	}
	return seq << 1
}

// PostedSeq returns the sequence number of the most recently posted work.
func (q *Queue) PostedSeq() uint64 { return q.posted }

// DoneSeq returns the sequence number of the latest work that Poll has seen complete.
func (q *Queue) DoneSeq() uint64 { return q.done }

// Poll appends the IDs of newly completed work to list. It does not block.
func (q *Queue) Poll(list []uint64) ([]uint64, error) {
	if !q.Busy() {
		return list, nil
	}

	// Report what has completed even if the stream has failed since.
	reached, err := q.Completed()
	completed := int(reached - q.done)
	for q.done < reached {
		q.done++
		q.tracer.End(q.stage, q.spanID(q.done))
	}
	if completed > 0 {
		list = append(list, q.pending[:completed]...)
		q.pending = append(q.pending[:0], q.pending[completed:]...)
	}
	return list, err
}

// Busy reports whether there is work that Poll has not seen complete. q may be nil.
func (q *Queue) Busy() bool { return q != nil && q.done < q.posted }

// Sync waits until all posted work has completed, the run is aborted or ctx is done. It discards
// the IDs.
func (q *Queue) Sync(ctx context.Context, control *job.Control) error {
	for q.Busy() {
		if err := control.Err(ctx); err != nil {
			return err
		}

		before := q.done
		if _, err := q.Poll(nil); err != nil {
			return err
		}
		if q.done == before {
			runtime.Gosched()
		}
	}
	return nil
}

// Stop closes the stream. When it returns, no posted work accesses memory, even if the device has
// failed.
func (q *Queue) Stop() error {
	if q == nil || q.Stream == nil {
		return nil
	}
	err := q.Close()
	q.Stream = nil
	q.posted = 0
	q.done = 0
	q.pending = nil
	return err
}
