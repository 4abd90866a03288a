// Package flight implements the flight recorder of a group. It is also the source of the events that
// observers receive.
package flight

import (
	"context"
	"errors"
	"log/slog"
	gotrace "runtime/trace"
	"slices"
	"sync"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/allreduce/internal/planner"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/observe"
)

// Config describes the group of a Recorder.
type Config struct {
	Group      observe.Group
	Generation *membership.Generation
	Health     *health.Monitor
	Tracer     *trace.Tracer
	Observer   observe.Observer // may be nil
	// Pending returns the incomplete sends and receives, and whether a caller is waiting for one.
	Pending func() (operations []observe.Operation, blocked bool)
	// DumpDir receives the record when the group is aborted, and TraceDir a full trace when it is
	// closed. Either may be empty.
	DumpDir, TraceDir string
	Logger            *slog.Logger
}

// A Recorder keeps the latest operations of a group in constant memory. It is safe for concurrent use,
// except that collectives must not overlap.
type Recorder struct {
	cfg     Config
	group   *observe.Group // separate from r, because observers retain it
	trace   observe.Trace  // for TraceDir
	stop    context.CancelFunc
	serving sync.WaitGroup

	// The running collective, if it has been timed from its start.
	ctx    context.Context
	region *gotrace.Region

	mu      sync.Mutex
	timed   trace.Ring[entry]
	dropped uint64 // see observe.Record
}

// An entry defers formatting the call until the record is read.
type entry struct {
	observe.Operation
	call wire.Fingerprint
}

// Start starts a zero Recorder. The caller must call Close.
func (r *Recorder) Start(cfg Config) {
	if cfg.TraceDir != "" {
		cfg.Observer = observe.Multi(cfg.Observer, &r.trace)
	}
	r.cfg, r.group, r.ctx = cfg, new(cfg.Group), context.Background()
	cfg.Tracer.SetStart(0)
	if r.Observed() && cfg.Observer.WantsSpans() {
		cfg.Tracer.Subscriber = func(s observe.Span) { r.emit(r.ctx, observe.Event{Kind: observe.SpanEnded, Span: s}) }
	}
	r.emit(r.ctx, observe.Event{Kind: observe.GroupOpened})
	ctx, stop := context.WithCancel(context.Background())
	r.stop = stop
	r.serving.Go(func() { cfg.Generation.ServeInspections(ctx, r.inspect) })
	cfg.Health.OnAbort(r.aborted)
}

// Close ends the event stream. The monitor must be closed, and no operation may be running.
func (r *Recorder) Close() error {
	r.stop()
	r.serving.Wait()
	r.emit(context.Background(), observe.Event{Kind: observe.GroupClosed})
	return r.writeTrace()
}

// Observed reports whether there is an observer.
func (r *Recorder) Observed() bool { return r.cfg.Observer != nil }

func (r *Recorder) emit(ctx context.Context, e observe.Event) {
	if r.Observed() {
		e.Group = r.group
		r.cfg.Observer.Observe(ctx, e)
	}
}

// Begin marks the start of collective seq. Unless it is large, on a GPU or observed, it is timed only
// from the moment it blocks; see trace.Tracer.Blocked.
func (r *Recorder) Begin(ctx context.Context, compiled *planner.CompiledCall, seq uint64) {
	r.cfg.Tracer.Seq = seq
	if compiled.Job.MaxSourceLen >= trace.MinTimed || compiled.Job.OnDevice || r.Observed() || gotrace.IsEnabled() {
		r.beginTimed(ctx, compiled)
	}
}

func (r *Recorder) beginTimed(ctx context.Context, compiled *planner.CompiledCall) {
	r.ctx = ctx
	r.cfg.Tracer.SetStart(observe.Now())
	o := r.collective(compiled)
	if gotrace.IsEnabled() {
		r.region = gotrace.StartRegion(ctx, "ringo."+o.Name)
	}
	r.Started(ctx, o)
}

func (r *Recorder) collective(compiled *planner.CompiledCall) observe.Operation {
	return observe.Operation{
		Name: health.CollectiveName(compiled.Fingerprint.Collective), Seq: r.cfg.Tracer.Seq, Start: r.cfg.Tracer.Start(),
		Bytes: max(compiled.Job.SourceLen, compiled.Job.ResultLen), Algorithm: compiled.Choice.Algorithm,
	}
}

// End marks the end of the running collective, on the goroutine that called Begin.
func (r *Recorder) End(compiled *planner.CompiledCall, err error) {
	if r.cfg.Tracer.Start() != 0 {
		r.endTimed(compiled, err)
	}
}

func (r *Recorder) endTimed(compiled *planner.CompiledCall, err error) {
	if r.region != nil {
		r.region.End()
	}
	r.add(r.ctx, &entry{r.collective(compiled), compiled.Fingerprint}, err)
	r.ctx, r.region = context.Background(), nil
	r.cfg.Tracer.SetStart(0)
}

// Started reports the start of o.
func (r *Recorder) Started(ctx context.Context, o observe.Operation) {
	if r.Observed() {
		r.emit(ctx, observe.Event{Kind: observe.OperationStarted, Operation: o})
	}
}

// Ended records the end of o, a send or a receive.
func (r *Recorder) Ended(ctx context.Context, o observe.Operation, err error) {
	r.add(ctx, &entry{Operation: o}, err)
}

func (r *Recorder) add(ctx context.Context, e *entry, err error) {
	e.End = observe.Now()
	r.mu.Lock()
	oldest := r.timed.Next()
	if !oldest.IsP2P() {
		r.dropped = oldest.Seq
	}
	*oldest = *e
	r.mu.Unlock()
	if r.Observed() {
		r.emit(ctx, observe.Event{Kind: observe.OperationEnded, Operation: e.Operation, Err: err})
	}
}

// Record returns the current state and the latest operations and messages, at most limit of each.
func (r *Recorder) Record(limit int) *observe.Record {
	progress := &r.cfg.Health.Progress
	record := &observe.Record{Group: *r.group, CPUWait: hostinfo.CPUWait()}
	var running bool
	record.Collectives, running = progress.Latest()
	completed := record.Collectives
	if running {
		o, _ := r.untimed(completed)
		o.Start = r.cfg.Tracer.Start()
		record.Running, completed = append(record.Running, o), completed-1
	}
	pending, blocked := r.cfg.Pending()
	record.Running = append(record.Running, pending[:min(len(pending), limit)]...)
	if peer := r.cfg.Health.WaitingFor(); peer >= 0 && (running || blocked) {
		record.Wait = &observe.Wait{Peer: peer}
	}
	if e := (*errs.RankError)(nil); errors.As(r.cfg.Health.Failure(), &e) {
		record.Abort = &observe.Abort{Rank: e.Rank, Error: e.Error()}
	}
	if cpu, ok := hostinfo.PinnedCPU(); ok {
		record.PinnedCPU = &cpu
	}
	r.addHistory(record, completed, limit)
	record.Time = observe.Now()
	return record
}

// maxUntimed is the number of latest collectives that a record has even if they were not timed.
const maxUntimed = 16

// addHistory adds the messages, and the operations up to collective last.
func (r *Recorder) addHistory(record *observe.Record, last uint64, limit int) {
	spans := r.cfg.Tracer.Messages()
	record.Spans = spans[max(len(spans)-limit, 0):]
	r.mu.Lock()
	timed := r.timed.All()
	record.Dropped = r.dropped
	r.mu.Unlock()

	next := last - min(last, maxUntimed) + 1
	addUntimedBefore := func(seq uint64) {
		for ; next < seq; next++ {
			if o, ok := r.untimed(next); ok {
				record.Operations = append(record.Operations, o)
			}
		}
	}
	for _, e := range slices.DeleteFunc(timed, func(e entry) bool { return !e.IsP2P() && e.Seq > last }) {
		if !e.IsP2P() {
			addUntimedBefore(e.Seq)
			next, e.call.Seq = max(next, e.Seq+1), e.Seq
			e.Call = health.DescribeCall(e.call)
		}
		record.Operations = append(record.Operations, e.Operation)
	}
	addUntimedBefore(last + 1)
	record.DropOperations(max(len(record.Operations)-limit, 0))
}

// untimed describes a recent collective, and reports whether its call is still known.
func (r *Recorder) untimed(seq uint64) (o observe.Operation, ok bool) {
	p := r.cfg.Health.Progress.Call(seq)
	if p == nil {
		return observe.Operation{Name: "collective", Seq: seq}, false
	}
	call := *p
	call.Seq = seq
	return observe.Operation{Name: health.CollectiveName(call.Collective), Seq: seq, Call: health.DescribeCall(call)}, true
}
