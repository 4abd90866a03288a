package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/reduce"
)

// A wireCopy holds a copy of the buffers of a small reduction between hosts, converted to the wire datatype.
// The steps run on this copy, because they do not convert the elements that they send. The methods do nothing
// for a job without Method.OnCopy.
type wireCopy struct {
	original *job.Job // nil if there is no copy
	loaded   bool

	job    job.Job
	memory []byte // see alloc
}

// stage returns the job to run for j. Call alloc and load before it runs, and store when it has completed.
func (w *wireCopy) stage(j *job.Job) *job.Job {
	if !j.Method.OnCopy {
		w.original = nil
		return j
	}
	w.original = j
	w.loaded = false

	w.job = *j.Wire.Job
	w.job.Inherit(j)
	return &w.job
}

// size returns the size in bytes of the copy.
func (w *wireCopy) size() int {
	if w.original == nil {
		return 0
	}
	return alignUp(w.job.SourceLen, cacheLine) + alignUp(w.job.ResultLen, cacheLine)
}

// alloc cuts the copy from scratch or, if that is nil, from memory of its own.
func (w *wireCopy) alloc(scratch *staging.Span) {
	if w.original == nil {
		return
	}
	if scratch == nil {
		w.memory = resized(w.memory, w.size())
		scratch = &staging.Span{Bytes: w.memory}
	}

	w.job.Source.Host = scratch.Cut(alignUp(w.job.SourceLen, cacheLine)).Bytes[:w.job.SourceLen]
	w.job.Result.Host = scratch.Cut(alignUp(w.job.ResultLen, cacheLine)).Bytes[:w.job.ResultLen]
}

// load converts the input, unless it has done so.
func (w *wireCopy) load() {
	j := w.original
	if j == nil || w.loaded {
		return
	}
	w.loaded = true

	source := j.Source.Bytes(0, j.SourceLen)
	if !j.Quantizes() || !j.Layout.Collective.HasBlocks() {
		reduce.Convert(w.job.Source.Host, j.Wire.To, source, j.Wire.From, j.Wire.Prescale)
		return
	}

	// The values for each rank begin a new reduce.Int8Block.
	converted := w.job.Source.Host
	for rank := range j.Layout.Ranks {
		size := j.Layout.ResultLen(rank)
		convertedSize := w.job.Layout.ResultLen(rank)
		reduce.Convert(converted[:convertedSize], j.Wire.To, source[:size], j.Wire.From, j.Wire.Prescale)
		source = source[size:]
		converted = converted[convertedSize:]
	}
}

// store converts the result.
func (w *wireCopy) store() {
	if j := w.original; j != nil {
		reduce.Convert(j.Result.Bytes(0, j.ResultLen), j.Wire.From, w.job.Result.Host, j.Wire.To, 1)
	}
}
