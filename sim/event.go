package sim

import "container/heap"

// eventKind is the type of a queued event. Simultaneous events are processed in this order.
type eventKind uint8

const (
	jobEvent    eventKind = iota // a job completes or times out, or its progress model is due for an update
	changeEvent                  // a Change takes effect
	submitEvent                  // a Submitter is due
	cancelEvent                  // Job.Cancel is reached
)

type event struct {
	at      Time
	kind    eventKind
	seq     int // the job's sequence number, or the index of the Change or Submitter
	version int // a jobEvent is stale if this differs from job.version
	job     *JobState
}

// stale reports whether e is a jobEvent that no longer applies, because the job's allocation or rate
// has changed since. Such events stay in the heap until they reach its head.
func (e *event) stale() bool {
	return e.kind == jobEvent && e.version != e.job.version
}

// eventQueue is a min-heap ordered by time, kind and sequence number.
type eventQueue []event

func (q eventQueue) Len() int { return len(q) }

func (q eventQueue) Less(i, j int) bool {
	a, b := &q[i], &q[j]
	switch {
	case a.at != b.at:
		return a.at < b.at
	case a.kind != b.kind:
		return a.kind < b.kind
	}
	return a.seq < b.seq
}

func (q eventQueue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }

// Push implements heap.Interface.
func (q *eventQueue) Push(x any) { *q = append(*q, x.(event)) }

// Pop implements heap.Interface.
func (q *eventQueue) Pop() any {
	last := (*q)[len(*q)-1]
	*q = (*q)[:len(*q)-1]
	return last
}

// add queues e, unless its time is Never.
func (q *eventQueue) add(e event) {
	if e.at < Never {
		heap.Push(q, e)
	}
}

// next removes and returns the first event, which may be stale.
func (q *eventQueue) next() event { return heap.Pop(q).(event) }

// hasEventAt reports whether the first event has the given time.
func (q eventQueue) hasEventAt(at Time) bool {
	return len(q) > 0 && q[0].at == at
}

// nextTime returns the time of the first event that is not stale, or Never if there is none. It
// discards the stale events before it.
func (q *eventQueue) nextTime() Time {
	for len(*q) > 0 {
		if first := &(*q)[0]; !first.stale() {
			return first.at
		}
		heap.Pop(q)
	}
	return Never
}
