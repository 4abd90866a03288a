package policy

import (
	"container/heap"
	"iter"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

// merge yields the listed claims and those of the jobs in classes in priority order. With each claim, it
// yields the listed claims that follow. It does not change b.
//
// Once wanted returns false for a parked job, merge skips the rest of its class. It may ask before the job's
// turn, so a job that is not wanted must not become wanted later in the loop.
func (b *backlog) merge(classes []*jobClass, listed []Claim, wanted func(Claim) bool) iter.Seq2[Claim, []Claim] {
	return func(yield func(Claim, []Claim) bool) {
		cursors := b.takeCursors()
		defer b.recycle(cursors)
		for _, class := range classes {
			if jobs := class.jobs.All(); wanted(requestedSize(jobs[0])) {
				cursors.all = append(cursors.all, cursor{next: b.keyed(jobs[0]), rest: jobs[1:]})
			}
		}
		heap.Init(cursors)

		for len(cursors.all) > 0 {
			next := cursors.all[0].next
			before := b.countBefore(listed, next)
			if !yieldFirst(before, listed, yield) {
				return
			}
			listed = listed[before:]

			c := requestedSize(next.job)
			if wanted(c) && !yield(c, listed) {
				return
			}
			cursors.advance(wanted)
		}
		yieldFirst(len(listed), listed, yield)
	}
}

// countBefore returns the number of sorted claims that have priority over j.
func (b *backlog) countBefore(claims []Claim, j keyedJob) int {
	n, _ := slices.BinarySearchFunc(claims, j, func(c Claim, j keyedJob) int {
		return b.compareKeyed(b.keyed(c.JobState), j)
	})
	return n
}

// yieldFirst yields the first n claims, each with those that follow. It reports whether the loop goes on.
func yieldFirst(n int, claims []Claim, yield func(Claim, []Claim) bool) bool {
	for i, c := range claims[:n] {
		if !yield(c, claims[i+1:]) {
			return false
		}
	}
	return true
}

// takeCursors returns an empty heap that no other loop uses.
func (b *backlog) takeCursors() *cursorHeap {
	h := b.spare
	b.spare = nil
	if h == nil {
		h = &cursorHeap{}
	}
	h.backlog = b
	return h
}

// recycle keeps h for the next call to takeCursors.
func (b *backlog) recycle(h *cursorHeap) {
	h.all = h.all[:0]
	b.spare = h
}

// A cursor holds the jobs of a class that merge has yet to visit.
type cursor struct {
	next keyedJob
	rest []*sim.JobState
}

// A cursorHeap orders cursors by the priority of their next jobs.
type cursorHeap struct {
	backlog *backlog
	all     []cursor
}

func (h *cursorHeap) Len() int { return len(h.all) }

func (h *cursorHeap) Less(i, j int) bool {
	return h.backlog.compareKeyed(h.all[i].next, h.all[j].next) < 0
}

func (h *cursorHeap) Swap(i, j int) { h.all[i], h.all[j] = h.all[j], h.all[i] }

// Push implements heap.Interface.
func (h *cursorHeap) Push(x any) { h.all = append(h.all, x.(cursor)) }

// Pop implements heap.Interface. It returns nil, because returning the cursor would allocate.
func (h *cursorHeap) Pop() any {
	h.all = h.all[:len(h.all)-1]
	return nil
}

// advance moves the first cursor to its next job. It drops the cursor if there is none, or if the job
// is not wanted.
func (h *cursorHeap) advance(wanted func(Claim) bool) {
	first := &h.all[0]
	switch {
	case len(first.rest) == 0:
		heap.Pop(h)
	case wanted(requestedSize(first.rest[0])):
		first.next = h.backlog.keyed(first.rest[0])
		first.rest = first.rest[1:]
		heap.Fix(h, 0)
	default:
		// The other cursors have often become unwanted too, and are cheaper to drop together.
		h.all = slices.Delete(h.all, 0, 1)
		h.all = slices.DeleteFunc(h.all, func(c cursor) bool { return !wanted(requestedSize(c.next.job)) })
		heap.Init(h)
	}
}
