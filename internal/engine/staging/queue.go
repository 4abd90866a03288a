// Package staging holds the memory through which bytes pass on their way: slots for sub-chunks, and whole buffers that stand in for
// those of a job.
package staging

import (
	"context"
	"runtime"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Queue is a Stream, and how far it is. The processor's is always done.
type Queue struct {
	reduce.Stream
	tracer       *trace.Tracer
	stage        trace.Stage
	second       bool // the other queue of its stage
	posted, done uint64
	pending      []uint64 // tickets of what is not done, oldest first
}

// NewQueue opens a queue whose steps count as stage. second tells apart two of the same stage.
func NewQueue(d reduce.Device, m *trace.Tracer, s trace.Stage, second bool) (*Queue, error) {
	stream, err := d.NewStream()
	if err != nil {
		return nil, err
	}
	return &Queue{Stream: stream, tracer: m, stage: s, second: second}, nil
}

// NewCPUQueue is a queue of the calling goroutine, whose steps count as stage.
func NewCPUQueue(m *trace.Tracer, s trace.Stage) *Queue {
	return &Queue{Stream: new(reduce.HostStream), tracer: m, stage: s}
}

// spanID tells a step from others of its stage.
func (q *Queue) spanID(mark uint64) uint64 {
	if q.second {
		return mark<<1 | 1
	}
	return mark << 1
}

// NoID is the ticket of a step of whose end nobody needs to hear.
const NoID = ^uint64(0)

// Copy posts the copy of src to dst. Look tells of its end by the ticket.
func (q *Queue) Copy(id uint64, dst, src mem.Memory) error {
	q.begin(id, dst.Len())
	return q.end(q.Stream.Copy(dst, src))
}

// Convert posts the conversion of src to dst, see reduce.Convert. Look tells of its end by the ticket.
func (q *Queue) Convert(id uint64, dst mem.Memory, to reduce.Type, src mem.Memory, from reduce.Type, factor float64) error {
	q.begin(id, dst.Len())
	return q.end(q.Stream.Convert(dst, to, src, from, factor))
}

// Fold posts f, see reduce.Fold. Look tells of its end by the ticket.
func (q *Queue) Fold(id uint64, f *reduce.Reducer, dst mem.Memory, ranks int, xs ...mem.Memory) error {
	q.begin(id, dst.Len())
	return q.end(q.Stream.Reduce(f, dst, ranks, xs...))
}

// Flush posts a step without work, behind all others.
func (q *Queue) Flush(id uint64) error {
	q.begin(id, 0)
	return q.end(nil)
}

func (q *Queue) begin(id uint64, n int) {
	q.tracer.Begin(q.stage, q.spanID(q.posted+1), n)
	q.pending = append(q.pending, id)
}

func (q *Queue) end(err error) error {
	if err == nil {
		q.posted, err = q.Mark()
	}
	return err
}

// PostedSeq is the number of the latest step, and Done that of the latest one that has ended, as far as Look knows.
func (q *Queue) PostedSeq() uint64 { return q.posted }

// DoneSeq is the number of the latest step that has ended.
func (q *Queue) DoneSeq() uint64 { return q.done }

// Poll finds out what is done, and appends the tickets of these steps to list.
func (q *Queue) Poll(list []uint64) ([]uint64, error) {
	if !q.Busy() {
		return list, nil
	}
	done, err := q.Completed()
	n := int(done - q.done)
	for q.done < done {
		q.done++
		q.tracer.End(q.stage, q.spanID(q.done))
	}
	if n > 0 {
		list = append(list, q.pending[:n]...)
		q.pending = append(q.pending[:0], q.pending[n:]...)
	}
	return list, err
}

// Busy reports whether something that was posted is not done, as far as Look knows.
func (q *Queue) Busy() bool { return q != nil && q.done < q.posted }

// Sync waits until all is done that was posted.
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

// Stop ends all that was posted, also on a device that fails: afterwards nothing touches the memory of its steps.
func (q *Queue) Stop() error {
	if q == nil || q.Stream == nil {
		return nil
	}
	err := q.Close()
	q.Stream, q.posted, q.done, q.pending = nil, 0, 0, nil
	return err
}
