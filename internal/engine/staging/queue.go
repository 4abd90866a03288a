package staging

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/engine/hoststream"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// NoID is the ID of work whose completion needs no handling.
const NoID = ^uint64(0)

// A Queue tracks the completion of work posted to a reduce.Stream. Each item has an ID, chosen by
// the caller, that Poll returns once the item completes.
//
// Items are numbered from 1, and the stream works in order, so three counters describe all of them:
//
//	1 ... done | done+1 ... marked | marked+1 ... posted
//	 complete  | before a marker   | the open batch
//
// A marker tells when the stream has reached a point, and costs a driver call on a GPU. The items that are
// posted between two calls of Poll therefore form a batch, which has one marker and completes as a whole.
// Batching does not delay the work: every item is passed to the stream at once. An item's span in the trace
// begins only when the earlier batches have completed, because the item cannot run before then.
type Queue struct {
	reduce.Stream
	// MaxBatch ends a batch early once it writes so many bytes, so that the caller can use its first
	// items while later ones are running. Zero means no limit.
	MaxBatch int

	tracer *record.Tracer
	stage  observe.Stage
	second bool // see NewQueue

	posted, marked, done uint64       // sequence numbers
	pending              []item       // incomplete work, oldest first
	batches              []batch      // that have a marker and are incomplete, oldest first
	openBytes            int          // written by the open batch
	unflushed            reduce.Scope // the narrowest scope that needs a flush, or 0
}

// An item is a copy, a conversion, a reduction or a fence.
type item struct {
	id    uint64
	bytes int // that it writes, or noSpan
}

// noSpan is the item.bytes of a fence.
const noSpan = -1

// A batch consists of the items that one marker follows.
type batch struct {
	marker uint64 // from Stream.Mark
	last   uint64 // sequence number of the last item
}

// NewQueue returns a queue on a new stream of d, traced as stage s. If two queues share a stage,
// one must set second to keep their spans distinct.
func NewQueue(d reduce.Device, tracer *record.Tracer, s observe.Stage, second bool) (*Queue, error) {
	stream, err := d.NewStream()
	if err != nil {
		return nil, err
	}
	return &Queue{Stream: stream, tracer: tracer, stage: s, second: second}, nil
}

// NewCPUQueue returns a queue that works synchronously on the calling goroutine, traced as stage s.
func NewCPUQueue(tracer *record.Tracer, s observe.Stage) *Queue {
	return &Queue{Stream: new(hoststream.Stream), tracer: tracer, stage: s}
}

// Copy enqueues a copy from src to dst.
func (q *Queue) Copy(id uint64, dst, src mem.Memory) error {
	q.begin(id, dst.Len())
	return q.end(q.Stream.Copy(dst, src))
}

// Convert enqueues a conversion from src to dst. See reduce.Convert.
func (q *Queue) Convert(id uint64, dst mem.Memory, to reduce.Type, src mem.Memory, from reduce.Type, factor float64) error {
	q.begin(id, dst.Len())
	return q.end(q.Stream.Convert(dst, to, src, from, factor))
}

// Reduce enqueues a reduction of xs into dst. See reduce.Reducer.
func (q *Queue) Reduce(id uint64, r *reduce.Reducer, dst mem.Memory, ranks int, xs ...mem.Memory) error {
	q.begin(id, dst.Len())
	return q.end(q.Stream.Reduce(r, dst, ranks, xs...))
}

// ReduceScaled enqueues a reduction that converts its operands. See reduce.Stream.
func (q *Queue) ReduceScaled(id uint64, r *reduce.Reducer, dst reduce.Operand, ranks int, xs ...reduce.Operand) error {
	q.begin(id, dst.Memory.Len())
	return q.end(q.Stream.ReduceScaled(r, dst, ranks, xs...))
}

// Fence enqueues an item that completes after all earlier work, including flushes and work that was
// passed directly to q.Stream. It moves no data, so it has no span.
func (q *Queue) Fence(id uint64) {
	q.pending = append(q.pending, item{id: id, bytes: noSpan})
	q.posted++
}

// Received notes that a receive into the device's memory has completed.
func (q *Queue) Received() { q.unflushed = reduce.ThisDevice }

// Flush is like reduce.Stream.Flush for the receives that Received has noted. It does nothing if they
// have already been flushed in scope s.
func (q *Queue) Flush(s reduce.Scope) error {
	if q.unflushed == 0 || s < q.unflushed {
		return nil
	}

	q.unflushed = 0
	if s == reduce.ThisDevice {
		q.unflushed = reduce.AllDevices
	}
	return q.Stream.Flush(s)
}

// begin records the next item, which writes n bytes. It precedes the stream's call, because a CPU stream
// does the work during that call.
func (q *Queue) begin(id uint64, n int) {
	if len(q.batches) == 0 {
		q.tracer.Begin(q.stage, q.spanID(q.posted+1), n)
	}
	q.pending = append(q.pending, item{id: id, bytes: n})
	q.openBytes += n
}

// end follows the stream's call for the item that begin has recorded. err is the result of that call.
func (q *Queue) end(err error) error {
	if err != nil { // the item was not enqueued, so it must never complete
		q.pending = q.pending[:len(q.pending)-1]
		return err
	}

	q.posted++
	if q.MaxBatch > 0 && q.openBytes >= q.MaxBatch {
		return q.closeBatch()
	}
	return nil
}

// closeBatch enqueues a marker after the open batch, unless that is empty.
func (q *Queue) closeBatch() error {
	if q.marked == q.posted {
		return nil
	}
	marker, err := q.Mark()
	if err != nil {
		return err
	}

	q.batches = append(q.batches, batch{marker: marker, last: q.posted})
	q.marked = q.posted
	q.openBytes = 0
	return nil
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

// Poll ends the open batch and appends the IDs of newly completed work to list. It does not block.
func (q *Queue) Poll(list []uint64) ([]uint64, error) {
	if !q.Busy() {
		return list, nil
	}
	if err := q.closeBatch(); err != nil {
		return list, err
	}

	// Report what has completed even if the stream has failed since.
	reached, err := q.Completed()
	for len(q.batches) > 0 && q.batches[0].marker <= reached {
		list = q.retireBatch(list)
		q.beginSpans()
	}
	return list, err
}

// retireBatch removes the oldest batch, which has completed, and appends its IDs to list.
func (q *Queue) retireBatch(list []uint64) []uint64 {
	count := int(q.batches[0].last - q.done)
	for _, completed := range q.pending[:count] {
		q.done++
		q.tracer.End(q.stage, q.spanID(q.done))
		list = append(list, completed.id)
	}

	q.pending = append(q.pending[:0], q.pending[count:]...)
	q.batches = append(q.batches[:0], q.batches[1:]...)
	return list
}

// beginSpans begins the spans of the batch that is now the oldest. Poll has closed the open one.
func (q *Queue) beginSpans() {
	if len(q.batches) == 0 {
		return
	}
	for i, next := range q.pending[:q.batches[0].last-q.done] {
		if next.bytes != noSpan {
			q.tracer.Begin(q.stage, q.spanID(q.done+1+uint64(i)), next.bytes)
		}
	}
}

// Busy reports whether there is work that Poll has not seen complete. q may be nil.
func (q *Queue) Busy() bool { return q != nil && q.done < q.posted }

// Sync waits until all posted work has completed, the run is aborted or ctx is done. It discards
// the IDs.
func (q *Queue) Sync(ctx context.Context, control *job.Control) error {
	var pacer spinwait.Pacer
	for q.Busy() {
		if err := control.BeforeWait(ctx); err != nil {
			return err
		}

		before := q.done
		if _, err := q.Poll(nil); err != nil {
			return err
		}
		if q.done == before {
			pacer.Pause()
		} else {
			pacer.Reset()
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
	*q = Queue{}
	return err
}
