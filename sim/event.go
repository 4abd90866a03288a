package sim

import "container/heap"

// kind orders what happens at the same time.
type kind uint8

const (
	ends    kind = iota // a job, or a part of its course
	changes             // machines
	comes               // a submitter's turn
)

type event struct {
	at      Time
	kind    kind
	number  int // ends: of the job; changes, comes: their index
	version int // ends: which of its job's events it is; others are out of date
	job     *Active
}

// events is a heap of them.
type events []event

func (e events) Len() int { return len(e) }
func (e events) Less(i, j int) bool {
	a, b := &e[i], &e[j]
	switch {
	case a.at != b.at:
		return a.at < b.at
	case a.kind != b.kind:
		return a.kind < b.kind
	}
	return a.number < b.number
}
func (e events) Swap(i, j int) { e[i], e[j] = e[j], e[i] }

// Push implements heap.Interface.
func (e *events) Push(x any) { *e = append(*e, x.(event)) }

// Pop implements heap.Interface.
func (e *events) Pop() any {
	last := (*e)[len(*e)-1]
	*e = (*e)[:len(*e)-1]
	return last
}

func (e *events) add(x event) {
	if x.at < Never {
		heap.Push(e, x)
	}
}

func (e *events) next() event { return heap.Pop(e).(event) }

// left is how many there are, of which the next one is not out of date.
func (e *events) left() int {
	for len(*e) > 0 && (*e)[0].kind == ends && (*e)[0].version != (*e)[0].job.version {
		heap.Pop(e)
	}
	return len(*e)
}
