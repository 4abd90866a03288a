package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/reduce"
)

// A wireCopy lets steps, which do not convert, run a small reduction on a copy in the wire datatype. It does
// nothing for other jobs.
type wireCopy struct {
	original *Job // nil if there is no copy
	loaded   bool

	job            Job
	source, result []byte
}

// stage returns the job to run for j. Call load before that accesses its source, and store when it has completed.
func (w *wireCopy) stage(j *Job) *Job {
	if !j.Method.OnCopy {
		w.original = nil
		return j
	}
	w.original = j
	w.loaded = false

	w.job = *j.Wire.Job
	w.job.Inherit(j)
	w.source = resized(w.source, w.job.SourceLen)
	w.result = resized(w.result, w.job.ResultLen)
	w.job.Source = job.Buffer{Host: w.source}
	w.job.Result = job.Buffer{Host: w.result}
	return &w.job
}

// load converts the input, unless it has done so.
func (w *wireCopy) load() {
	if j := w.original; j != nil && !w.loaded {
		w.loaded = true
		reduce.Convert(w.source, j.Wire.To, j.Source.Bytes(0, j.SourceLen), j.Wire.From, j.Wire.Prescale)
	}
}

// store converts the result.
func (w *wireCopy) store() {
	if j := w.original; j != nil {
		reduce.Convert(j.Result.Bytes(0, j.ResultLen), j.Wire.From, w.result, j.Wire.To, 1)
	}
}
