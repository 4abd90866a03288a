package observe

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
)

// A Trace is an [Observer] that keeps the latest operations and spans of all open groups, and of the
// last 64 closed ones. The zero value is ready to use.
type Trace struct {
	// Limit is the maximum number of spans, and of operations, per group. When it is reached, the older
	// half is discarded. The default is 262,144, which takes about 40 MB.
	Limit int

	mu     sync.Mutex
	open   map[*Group]*Record
	closed []*Record
}

const (
	maxClosedGroups = 64
	defaultLimit    = 1 << 18
)

// WantsSpans returns true.
func (*Trace) WantsSpans() bool { return true }

// Observe records e.
func (t *Trace) Observe(_ context.Context, e Event) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.open == nil {
		t.open = map[*Group]*Record{}
	}
	r := t.open[e.Group]
	if r == nil {
		r = &Record{Group: *e.Group}
		t.open[e.Group] = r
	}

	limit := max(cmp.Or(t.Limit, defaultLimit), 2) // at least 2, so that half of it is not 0
	switch e.Kind {
	case SpanEnded:
		if len(r.Spans) == limit {
			r.Spans = slices.Delete(r.Spans, 0, limit/2)
			r.SpansDropped = true
		}
		r.Spans = append(r.Spans, e.Span)

	case OperationEnded:
		if len(r.Operations) == limit {
			r.DropOperations(limit / 2)
		}
		r.Operations = append(r.Operations, e.Operation)
		if !e.Operation.IsP2P() {
			r.Collectives = e.Operation.Seq
		}

	case ControlEnded:
		if len(r.Control) == limit {
			r.Control = slices.Delete(r.Control, 0, limit/2)
		}
		r.Control = append(r.Control, e.Operation)

	case GroupAborted:
		r.Abort = &Abort{Rank: -1, Error: e.Err.Error()}

	case GroupClosed:
		delete(t.open, e.Group)
		if len(t.closed) == maxClosedGroups {
			t.closed = slices.Delete(t.closed, 0, 1)
		}
		t.closed = append(t.closed, r)
	}
}

// DropOperations discards the n oldest operations of r and updates r.Dropped.
func (r *Record) DropOperations(n int) {
	for _, o := range r.Operations[:n] {
		if !o.IsP2P() {
			r.Dropped = max(r.Dropped, o.Seq)
		}
	}
	r.Operations = slices.Delete(r.Operations, 0, n)
}

// Records returns a copy of the completed operations and spans, in the order of [ByGroup].
func (t *Trace) Records() []*Record {
	t.mu.Lock()
	defer t.mu.Unlock()

	records := slices.AppendSeq(slices.Clone(t.closed), maps.Values(t.open))
	for i, r := range records {
		c := *r
		c.Time = Now()
		c.Operations = slices.Clone(r.Operations)
		c.Control = slices.Clone(r.Control)
		c.Spans = slices.Clone(r.Spans)
		records[i] = &c
	}
	return slices.Concat(ByGroup(records)...)
}
