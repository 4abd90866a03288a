package verify

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// Deps returns, for each step of rank, the indexes of the earlier steps that it depends on, in
// ascending order. A step depends on the last writer of each chunk it accesses, on the subsequent
// readers of each chunk it writes, and on the last step that used each accumulator it changes.
//
// Send, Put and a local Load or Fold read a chunk. Recv, Store and Copy write it. RecvReduce and
// Finish do both. Without shared memory, these dependencies make every execution equivalent to
// program order; the package comment covers shared memory. All chunk ranges must be valid.
func Deps(p schedule.Plan, rank int) [][]int32 {
	steps := p.Steps[rank]
	var flat []int32
	ends := make([]int, len(steps))
	h := newHistory(p.Chunks)
	for i, s := range steps {
		flat = h.appendDeps(flat, int32(i), s, rank)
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
	writer []int32 // by chunk: the latest step that wrote it, or -1
	acc    []int32 // by chunk: the latest step on its accumulator, or -1
	reader []int32 // by chunk: index in reads of the latest read since the last write, or -1
	reads  []read
}

// read is a step that read a chunk; next is the index of the reader before it.
type read struct{ step, next int32 }

func newHistory(chunks int) *history {
	h := &history{writer: make([]int32, chunks), acc: make([]int32, chunks), reader: make([]int32, chunks)}
	h.reset()
	return h
}

// reset clears the history.
func (h *history) reset() {
	for c := range h.writer {
		h.writer[c], h.acc[c], h.reader[c] = -1, -1, -1
	}
	h.reads = h.reads[:0]
}

// appendDeps appends the dependencies of s, step i of rank, to deps and records its accesses.
func (h *history) appendDeps(deps []int32, i int32, s schedule.Step, rank int) []int32 {
	if s.Op == schedule.Signal || s.Op == schedule.Await {
		return deps
	}
	from := len(deps)
	reads, writes := touches(s, rank)
	for c := s.Lo; c < s.Hi; c++ {
		if accumulates(s.Op) {
			if a := h.acc[c]; a >= 0 {
				deps = append(deps, a)
			}
			h.acc[c] = i
		}
		if w := h.writer[c]; w >= 0 && (reads || writes) {
			deps = append(deps, w)
		}
		if writes {
			for r := h.reader[c]; r >= 0; r = h.reads[r].next {
				deps = append(deps, h.reads[r].step)
			}
			h.writer[c], h.reader[c] = i, -1
		} else if reads {
			h.reads = append(h.reads, read{i, h.reader[c]})
			h.reader[c] = int32(len(h.reads) - 1)
		}
	}
	if len(deps)-from < 2 {
		return deps
	}
	slices.Sort(deps[from:])
	return deps[:from+len(slices.Compact(deps[from:]))]
}
