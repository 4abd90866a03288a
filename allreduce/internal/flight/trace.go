package flight

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/observe"
)

// A Family is shared by the recorders of all groups that derive from one call of Join. It is safe for
// concurrent use.
type Family struct {
	Name          string // of the group that Join returned
	subgroupDumps atomic.Uint64

	mu   sync.Mutex
	open []*Recorder
}

func (f *Family) add(r *Recorder) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.open = append(f.open, r)
}

func (f *Family) remove(r *Recorder) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.open = slices.DeleteFunc(f.open, func(other *Recorder) bool { return other == r })
}

// writeTraces writes the traces of all open groups, because a program that exits on the error of one
// closes none of them.
func (f *Family) writeTraces() {
	f.mu.Lock()
	open := slices.Clone(f.open)
	f.mu.Unlock()

	for _, r := range open {
		if err := r.writeTrace(); err != nil {
			r.cfg.Logger.Warn("cannot save the trace after a failure", "cause", err)
		}
	}
}

// writeTrace writes the group's trace to TraceDir, if that is set. It replaces an earlier trace of the
// group, except one that shows what the operations were waiting for when the group was aborted.
func (r *Recorder) writeTrace() error {
	if r.cfg.TraceDir == "" {
		return nil
	}

	// The lock also covers taking the record, so that an older one cannot replace a newer one.
	r.traceFile.Lock()
	defer r.traceFile.Unlock()
	if r.traceFile.showsAbort {
		return nil
	}

	record := r.fullRecord()
	name := fmt.Sprintf("%s-%s-rank%d", r.group.Name, r.group.ID, r.group.LaunchRank)
	if err := writeFile(r.cfg.TraceDir, name, record); err != nil {
		return fmt.Errorf("write the trace to RINGO_TRACE_DIR: %w", err)
	}
	r.traceFile.showsAbort = record.Abort != nil
	return nil
}

// fullRecord returns the flight record with the longer history that r.trace has observed.
func (r *Recorder) fullRecord() *observe.Record {
	// In this order, no operation is both completed and running.
	history := r.trace.Records()[0] // r.trace has observed only this group
	record := r.Record(trace.RingSize)

	record.Operations = history.Operations
	record.Spans = history.Spans
	record.SpansDropped = history.SpansDropped
	record.Dropped = history.Dropped

	if record.Abort != nil {
		record.Sample = takeSample()
	}

	completed := func(o observe.Operation) bool { return o.End != 0 }
	record.Control = append(history.Control, slices.DeleteFunc(record.Control, completed)...)
	return record
}
