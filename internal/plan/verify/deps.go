package verify

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// Deps returns, for each step of rank, the indexes of the earlier steps that it depends on, in
// ascending order. A step depends on the last writer of each chunk it accesses, on the subsequent
// readers of each chunk it writes, and on the last step that used each accumulator it changes.
//
// Send, Load and Fold read a chunk. Recv and Store write it. RecvReduce and Finish do both. These
// dependencies make every execution equivalent to program order. All chunk ranges must be valid.
func Deps(p schedule.Plan, rank int) [][]int32 {
	steps := p.Steps[rank]
	var flat []int32
	ends := make([]int, len(steps))
	h := newHistory(p.Chunks)
	for i, s := range steps {
		flat = h.appendDeps(flat, int32(i), s)
		ends[i] = len(flat)
	}

	deps := make([][]int32, len(steps))
	start := 0
	for i, end := range ends {
		deps[i] = flat[start:end:end]
		start = end
	}
	return deps
}

// history records the latest accesses to each chunk of one rank.
type history struct {
	writer []int32 // by chunk: the latest step that wrote it, or none
	acc    []int32 // by chunk: the latest step on its accumulator, or none

	// The reads of a chunk since its last write form a linked list in reads, latest first. That
	// avoids a slice per chunk.
	lastRead []int32 // by chunk: the head of its list, or none
	reads    []read
}

// A read is an element of a list in history.reads.
type read struct {
	step     int32
	previous int32 // index in history.reads, or none
}

func newHistory(chunks int) *history {
	h := &history{
		writer:   make([]int32, chunks),
		acc:      make([]int32, chunks),
		lastRead: make([]int32, chunks),
	}
	h.reset()
	return h
}

// reset clears the history.
func (h *history) reset() {
	for c := range h.writer {
		h.writer[c] = none
		h.acc[c] = none
		h.lastRead[c] = none
	}
	h.reads = h.reads[:0]
}

// appendDeps appends the dependencies of s, which is step i, to deps and records its accesses.
func (h *history) appendDeps(deps []int32, i int32, s schedule.Step) []int32 {
	start := len(deps)
	reads, writes := touches(s.Op)
	for c := s.Lo; c < s.Hi; c++ {
		if accumulates(s.Op) {
			deps = appendStep(deps, h.acc[c])
			h.acc[c] = i
		}
		if writes {
			deps = h.write(deps, i, c)
		} else if reads {
			deps = h.read(deps, i, c)
		}
	}

	// Several chunks may have led to the same step.
	added := deps[start:]
	slices.Sort(added)
	added = slices.Compact(added)
	return deps[:start+len(added)]
}

// read records that step i reads chunk c, and appends the step that wrote it to deps.
func (h *history) read(deps []int32, i int32, c int) []int32 {
	h.reads = append(h.reads, read{step: i, previous: h.lastRead[c]})
	h.lastRead[c] = int32(len(h.reads) - 1)
	return appendStep(deps, h.writer[c])
}

// write records that step i writes chunk c, and appends the previous writer and its readers to deps.
func (h *history) write(deps []int32, i int32, c int) []int32 {
	deps = appendStep(deps, h.writer[c])
	for r := h.lastRead[c]; r != none; r = h.reads[r].previous {
		deps = append(deps, h.reads[r].step)
	}

	h.writer[c] = i
	h.lastRead[c] = none
	return deps
}

// appendStep appends step to steps unless it is none.
func appendStep(steps []int32, step int32) []int32 {
	if step == none {
		return steps
	}
	return append(steps, step)
}
