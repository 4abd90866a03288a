package job

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A Segment is a job for part of another job's elements. It starts at element First of the buffers,
// or of every block if the collective has blocks.
type Segment struct {
	*Job
	First int
}

// segments caches the result of Job.Split.
type segments struct {
	size int // the argument of Split
	list []Segment
}

// segmentAlignment is a number of elements that fills whole cache lines, whatever their size.
const segmentAlignment = 64

// Split divides j, which must not be an AllToAll, into nearly equal segments of at most size bytes,
// or one element per block if that is more. The boundaries are the same on all ranks. Segments of
// the same shape share a Job, which the caller must complete with Inherit and buffers.
func (j *Job) Split(size int) []Segment {
	if j.segments.size == size {
		return j.segments.list
	}

	total, step := j.segmentCounts(size)
	list := make([]Segment, 0, ceilDiv(total, step))
	var latest *Job
	for first := 0; first < total; first += step {
		layout := segmentLayout(j.Layout, first, step)
		if latest == nil || !sameShape(&layout, &latest.Layout) {
			latest = new(Job)
			latest.Derive(j, j.Program, layout)
		}
		list = append(list, Segment{Job: latest, First: first})
	}

	j.segments = segments{size: size, list: list}
	return list
}

// segmentCounts returns the number of elements to divide, and the number in each segment of at most
// size bytes. If the collective has blocks, both refer to the longest block. Both are at least 1, so
// that an empty job has one segment too.
func (j *Job) segmentCounts(size int) (total, step int) {
	layout := &j.Layout
	total = layout.Count
	limit := size / layout.Elem
	if layout.Collective.HasBlocks() {
		total = j.MaxChunkLen / layout.Elem
		limit /= layout.Ranks
	}
	total = max(total, 1)
	limit = max(limit, 1)

	// Divide the elements evenly among as few segments as possible, and keep those aligned.
	even := ceilDiv(total, ceilDiv(total, limit))
	aligned := ceilDiv(even, segmentAlignment) * segmentAlignment
	return total, min(aligned, limit)
}

// ceilDiv returns a/b, rounded up.
func ceilDiv(a, b int) int { return (a + b - 1) / b }

// sameShape reports whether two segments of one job have the same sizes.
func sameShape(a, b *schedule.Layout) bool {
	return a.Count == b.Count && slices.Equal(a.BlockEnds, b.BlockEnds)
}

// segmentLayout returns the layout of up to count elements of layout, starting at first.
func segmentLayout(layout schedule.Layout, first, count int) schedule.Layout {
	if layout.BlockEnds == nil {
		layout.Count = min(count, layout.Count-first)
		return layout
	}

	counts := make([]int, layout.Ranks)
	for block := range counts {
		rest := layout.Len(block)/layout.Elem - first // negative if a short block has ended
		counts[block] = max(0, min(count, rest))
	}
	layout.BlockEnds = schedule.BlockEnds(counts, layout.Elem)
	return layout
}

// Inherit makes j part of the same call as parent.
func (j *Job) Inherit(parent *Job) {
	j.Seq = parent.Seq
	j.Fingerprint = parent.Fingerprint
	j.Hash = parent.Hash
	j.Check = parent.Check
	if j.Wire != nil {
		j.Wire.Prescale = parent.Wire.Prescale
	}
}
