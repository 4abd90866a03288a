package job

// A Segment is a job for part of another job's elements. It starts at element First of the buffers.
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

// Split divides j, which must be neither empty nor have blocks, into nearly equal segments of at most size
// bytes, or one element if that is more. The boundaries are the same on all ranks. Segments of the same
// length share a Job, which the caller must complete with Inherit and buffers.
func (j *Job) Split(size int) []Segment {
	if j.segments.size == size {
		return j.segments.list
	}

	// Divide the elements evenly among as few segments as possible, and keep those aligned.
	total := j.Layout.Count
	limit := max(size/j.Layout.Elem, 1)
	even := ceilDiv(total, ceilDiv(total, limit))
	alignment := max(segmentAlignment, j.Layout.Grain)
	step := min(ceilDiv(even, alignment)*alignment, limit)

	list := make([]Segment, 0, ceilDiv(total, step))
	var latest *Job
	for first := 0; first < total; first += step {
		layout := j.Layout
		layout.Count = min(step, total-first)
		if latest == nil || layout.Count != latest.Layout.Count {
			latest = new(Job)
			latest.Derive(j, j.Program, layout)
		}
		list = append(list, Segment{Job: latest, First: first})
	}

	j.segments = segments{size: size, list: list}
	return list
}

// ceilDiv returns a/b, rounded up.
func ceilDiv(a, b int) int { return (a + b - 1) / b }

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
