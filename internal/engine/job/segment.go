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
	size int
	list []Segment
}

// Split divides j, which must not be an AllToAll, into nearly equal segments of at most size bytes,
// or one element per block if that is more. The boundaries are the same on all ranks. Segments of
// the same shape share a Job, which the caller must complete with Inherit and buffers.
func (j *Job) Split(size int) []Segment {
	if j.segments.size == size {
		return j.segments.list
	}
	l := &j.Layout
	total, step := l.Count, size/l.Elem
	if l.Collective.HasBlocks() {
		total, step = j.MaxChunkLen/l.Elem, step/l.Ranks
	}
	total, step = max(total, 1), max(step, 1)
	n := (total + step - 1) / step
	step = min(step, ((total+n-1)/n+63)&^63) // keep the segments aligned
	list := make([]Segment, 0, n)
	var k *Job
	for first := 0; first < total; first += step {
		part := segmentLayout(*l, first, step)
		if k == nil || part.Count != k.Layout.Count || !slices.Equal(part.BlockEnds, k.Layout.BlockEnds) {
			k = j.withLayout(part)
			k.Prepare(j.eagerLimit)
		}
		list = append(list, Segment{k, first})
	}
	j.segments = segments{size, list}
	return list
}

// segmentLayout returns the layout of up to count elements of l, starting at first.
func segmentLayout(l schedule.Layout, first, count int) schedule.Layout {
	if l.BlockEnds == nil {
		l.Count = min(count, l.Count-first)
		return l
	}
	counts := make([]int, l.Ranks)
	for c := range counts {
		counts[c] = max(0, min(count, l.Len(c)/l.Elem-first))
	}
	l.BlockEnds = schedule.BlockEnds(counts, l.Elem)
	return l
}

// withLayout returns an unprepared job that runs j's programs on l.
func (j *Job) withLayout(l schedule.Layout) *Job {
	k := &Job{Program: j.Program, Pull: j.Pull, Layout: l, Reducer: j.Reducer}
	if w := j.Wire; w != nil {
		k.Wire = &Wire{From: w.From, To: w.To, Job: w.Job.withLayout(l)}
	}
	return k
}

// Inherit makes j part of the same call as parent.
func (j *Job) Inherit(parent *Job) {
	j.Seq, j.Fingerprint, j.Check = parent.Seq, parent.Fingerprint, parent.Check
	if j.Wire != nil {
		j.Wire.Prescale = parent.Wire.Prescale
	}
}

// OnWire returns the job in the datatype in which its elements are reduced.
func (j *Job) OnWire() *Job {
	if j.Wire != nil {
		return j.Wire.Job
	}
	return j
}

// Widens reports whether the wire datatype is wider than that of the buffers.
func (j *Job) Widens() bool { return j.Wire != nil && j.Wire.From != j.Wire.To }
