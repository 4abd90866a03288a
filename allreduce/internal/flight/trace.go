package flight

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/observe"
)

// A traceFile observes a group for its file in TraceDir.
type traceFile struct {
	observe.Trace
	// outdated reports that a new trace would show more than the file does.
	outdated atomic.Bool

	mu         sync.Mutex // also covers taking the record, so that an older one cannot replace a newer one
	showsAbort bool
}

// Observe implements observe.Observer.
func (f *traceFile) Observe(ctx context.Context, e observe.Event) {
	f.Trace.Observe(ctx, e)
	if !f.outdated.Load() { // a load is cheaper than a store
		f.outdated.Store(true)
	}
}

// saveAllTraces writes the traces of all open groups. A trace is normally written by Close, but a program that
// exits on the error of one group does not close the others.
func (r *Recorder) saveAllTraces() {
	r.saveTrace() // first, in case time runs out
	r.cfg.Health.NotifyRelated()
}

// saveTrace is like writeTrace after the abort of any group, when there is no caller to return an error to.
func (r *Recorder) saveTrace() {
	if err := r.writeTrace(); err != nil {
		r.cfg.Logger.Warn("cannot save the trace after a failure", "cause", err)
	}
}

// writeTrace writes the group's trace to TraceDir, if that is set, and replaces an earlier trace of the group.
// It keeps the earlier trace in two cases: if the group has been idle since then, or if that trace was taken at
// the group's abort, and thus shows what the operations were waiting for.
func (r *Recorder) writeTrace() error {
	if r.cfg.TraceDir == "" {
		return nil
	}

	file := &r.traceFile
	file.mu.Lock()
	defer file.mu.Unlock()
	if file.showsAbort || !file.outdated.Load() {
		return nil
	}

	file.outdated.Store(false) // before taking the record, so that no event is missed
	record := r.fullRecord()
	name := fmt.Sprintf("%s-%s-rank%d", r.cfg.Group.Name, r.cfg.Group.ID, r.cfg.Group.LaunchRank)
	if err := writeFile(r.cfg.TraceDir, name, record); err != nil {
		file.outdated.Store(true)
		return fmt.Errorf("write the trace to RINGO_TRACE_DIR: %w", err)
	}

	file.showsAbort = record.Abort != nil
	if len(record.Running) > 0 || len(record.Blocking()) > 0 { // a wait grows longer without any event
		file.outdated.Store(true)
	}
	return nil
}

// fullRecord returns the flight record with the longer history that r.traceFile has observed.
func (r *Recorder) fullRecord() *observe.Record {
	// In this order, no operation is both completed and running.
	history := r.traceFile.Records()[0] // r.traceFile has observed only this group
	record := r.Record(record.RingSize)

	record.Operations = history.Operations
	record.Spans = history.Spans
	record.SpansDropped = history.SpansDropped
	record.Dropped = history.Dropped

	if record.Abort != nil {
		record.Sample = r.abortSample()
	}

	completed := func(o observe.Operation) bool { return o.End != 0 }
	record.Control = append(history.Control, slices.DeleteFunc(record.Control, completed)...)
	return record
}
