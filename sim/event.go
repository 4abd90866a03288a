package sim

import "container/heap"

// eventKind orders what happens at the same time.
type eventKind uint8

const (
	jobEvent    eventKind = iota // a job, or a part of its course
	changeEvent                  // machines
	submitEvent                  // a submitter's turn
)

type event struct {
	at      Time
	kind    eventKind
	seq     int // ends: of the job; changes, comes: their index
	version int // ends: which of its job's events it is; others are out of date
	job     *JobState
}

// eventQueue is a heap of them.
type eventQueue []event

func (e eventQueue) Len() int { return len(e) }
func (e eventQueue) Less(i, j int) bool {
	a, b := &e[i], &e[j]
	switch {
	case a.at != b.at:
		return a.at < b.at
	case a.kind != b.kind:
		return a.kind < b.kind
	}
	return a.seq < b.seq
}
func (e eventQueue) Swap(i, j int) { e[i], e[j] = e[j], e[i] }

// Push implements heap.Interface.
func (e *eventQueue) Push(x any) { *e = append(*e, x.(event)) }

// Pop implements heap.Interface.
func (e *eventQueue) Pop() any {
	last := (*e)[len(*e)-1]
	*e = (*e)[:len(*e)-1]
	return last
}

func (e *eventQueue) add(x event) {
	if x.at < Never {
		heap.Push(e, x)
	}
}

func (e *eventQueue) next() event { return heap.Pop(e).(event) }

// pending is how many there are, of which the next one is not out of date.
func (e *eventQueue) pending() int {
	for len(*e) > 0 && (*e)[0].kind == jobEvent && (*e)[0].version != (*e)[0].job.version {
		heap.Pop(e)
	}
	return len(*e)
}
