// Package flight implements the flight recorder of a group. It is also the source of the events that
// observers receive.
package flight

import (
	"context"
	"errors"
	"log/slog"
	gotrace "runtime/trace"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/allreduce/internal/planner"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/engine/account"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/observe"
)

// Config describes the group of a Recorder.
type Config struct {
	Group      observe.Group
	DumpNames  *DumpNames
	Generation *membership.Generation
	Health     *health.Monitor
	Tracer     *trace.Tracer
	Account    *account.Group
	Observer   observe.Observer // may be nil
	// Pending returns the incomplete sends and receives.
	Pending func() []observe.Operation
	// Attention returns the fields of observe.Operation with the same names for the running collective.
	Attention func() (background bool, awaited observe.Time)
	// Describe completes the description of a collective of which only the fingerprint is known.
	Describe func(*observe.Operation, *wire.Fingerprint)
	// DumpDir receives the record when the group is aborted, and TraceDir a full trace when it is
	// closed or it or a related group is aborted; see health.Related. Either may be empty.
	DumpDir, TraceDir string
	Logger            *slog.Logger
}

// A Recorder keeps the latest operations of a group in constant memory. It is safe for concurrent use,
// except that collectives must not overlap.
//
// Reading the clock would be a measurable part of a small collective, so one is recorded only if it is
// timed, which is the case while Tracer.Start is not 0:
//
//	         Begin, if it is large, on a GPU or observed;
//	         or Tracer.SetWaitingFor, when it has to wait
//	untimed --------------------------------------------> timed
//	        <--------------------------------------------
//	         End, which adds it to the ring
//
// Record reconstructs the latest untimed collectives from the fingerprints in the record.Log.
type Recorder struct {
	cfg     Config
	group   *observe.Group     // separate from r, because observers retain it
	trace   observe.Trace      // for TraceDir
	stop    context.CancelFunc // ends serving
	serving sync.WaitGroup     // the goroutine that answers "ringo status"

	// These fields describe the running collective, if it has been timed from its start. Only the
	// goroutine that runs it uses them.
	ctx    context.Context
	region *gotrace.Region

	control controlLog

	traceFile   traceFile
	abortSample func() *observe.Sample // takes one sample for both the dump and the trace

	mu      sync.Mutex
	timed   trace.Ring[entry] // completed collectives, sends and receives
	dropped uint64            // see observe.Record
}

// An entry defers formatting the call until the record is read.
type entry struct {
	observe.Operation
	call wire.Fingerprint // of a collective, without its sequence number
}

// Start starts a zero Recorder. The caller must call Close.
func (r *Recorder) Start(cfg Config) {
	if cfg.TraceDir != "" {
		cfg.Observer = observe.Multi(cfg.Observer, &r.trace)
	}
	r.cfg = cfg
	r.group = new(cfg.Group)
	r.ctx = context.Background()
	r.abortSample = sync.OnceValue(takeSample)

	cfg.Tracer.Attach(cfg.Account)
	if r.Observed() && cfg.Observer.WantsSpans() {
		cfg.Tracer.Subscriber = func(span observe.Span) {
			r.emit(r.ctx, observe.Event{Kind: observe.SpanEnded, Span: span})
		}
	}
	r.emit(r.ctx, observe.Event{Kind: observe.GroupOpened, Accountant: cfg.Account.Ledger})

	ctx, stop := context.WithCancel(context.Background())
	r.stop = stop
	r.serving.Go(func() { cfg.Generation.ServeInspections(ctx, r.inspect) })
	cfg.Health.OnRelatedAbort(r.saveTrace)
	cfg.Health.OnAbort(r.aborted) // last, because it calls r.aborted at once if the group has already failed
}

// Close ends the event stream. The monitor must be closed, and no operation may be running.
func (r *Recorder) Close() error {
	r.control.close()
	r.stop()
	r.serving.Wait()
	r.cfg.Account.Close()
	r.emit(context.Background(), observe.Event{Kind: observe.GroupClosed})
	return r.writeTrace()
}

// Observed reports whether there is an observer.
func (r *Recorder) Observed() bool { return r.cfg.Observer != nil }

func (r *Recorder) emit(ctx context.Context, e observe.Event) {
	if r.Observed() {
		e.Group = r.group
		r.cfg.Observer.Observe(ctx, e)
		r.traceFile.invalidate()
	}
}

// minTimedWithinHost replaces trace.MinTimed in shared memory, where a call of that size takes under a microsecond.
const minTimedWithinHost = 128 << 10

// Begin marks the start of collective seq. Unless it is large, on a GPU or observed, it is timed only
// from the moment it blocks; see trace.Tracer.SetWaitingFor.
func (r *Recorder) Begin(ctx context.Context, compiled *planner.CompiledCall, seq uint64) {
	r.cfg.Tracer.Seq = seq

	job := &compiled.Job
	threshold := trace.MinTimed
	if job.Method.WithinHost {
		threshold = minTimedWithinHost
	}
	slow := job.Size() >= threshold || job.OnDevice
	if slow || r.Observed() || gotrace.IsEnabled() {
		r.beginTimed(ctx, compiled)
	} else if seq%trace.SampleInterval == 0 {
		r.cfg.Tracer.BeginSample()
	}
}

func (r *Recorder) beginTimed(ctx context.Context, compiled *planner.CompiledCall) {
	r.ctx = ctx

	networkBytes := compiled.Job.Size()
	if compiled.Job.Method.WithinHost {
		networkBytes = 0
	}
	r.cfg.Tracer.BeginTiming(networkBytes)

	op := r.collective(compiled)
	if gotrace.IsEnabled() {
		r.region = gotrace.StartRegion(ctx, "ringo."+op.Name)
	}
	r.Started(ctx, op)
}

// collective describes the running collective.
func (r *Recorder) collective(compiled *planner.CompiledCall) observe.Operation {
	return observe.Operation{
		Name:      record.CallName(&compiled.Fingerprint),
		Seq:       r.cfg.Tracer.Seq,
		Start:     r.cfg.Tracer.Start(),
		Bytes:     max(compiled.Job.SourceLen, compiled.Job.ResultLen),
		Algorithm: compiled.Choice.Algorithm,
		Plan:      compiled.Plan,
	}
}

// End marks the end of the running collective, on the goroutine that called Begin.
func (r *Recorder) End(compiled *planner.CompiledCall, err error) {
	var running time.Duration
	if r.cfg.Tracer.Start() != 0 {
		running = r.endTimed(compiled, err)
	}
	if err != nil {
		return
	}

	call := &compiled.Call
	bytes := max(compiled.Job.SourceLen, compiled.Job.ResultLen)
	switch {
	case call.RecvCounts != nil:
		r.cfg.Account.CountAllToAllV(call.Counts, call.RecvCounts, call.Type.Size(), bytes, running)
	case call.Caller == wire.Barrier:
		r.cfg.Account.CountCollective(account.Barrier, bytes, running)
	case call.Collective.Rooted() && call.Collective.HasBlocks(): // only the root has all blocks
		r.cfg.Account.CountCollective(call.Collective, compiled.Job.Layout.TotalLen(), running)
	default:
		r.cfg.Account.CountCollective(call.Collective, bytes, running)
	}
}

// endTimed is the slow path of End. It returns the time for which the collective has been timed.
func (r *Recorder) endTimed(compiled *planner.CompiledCall, err error) time.Duration {
	if r.region != nil {
		r.region.End()
	}
	e := entry{Operation: r.collective(compiled), call: compiled.Fingerprint}
	e.End = observe.Now()
	e.Stall = r.cfg.Tracer.EndTiming(e.End)
	r.add(r.ctx, &e, err)

	r.ctx = context.Background() // do not keep the caller's context reachable
	r.region = nil
	return e.Duration()
}

// Started reports the start of o.
func (r *Recorder) Started(ctx context.Context, o observe.Operation) {
	if r.Observed() {
		r.emit(ctx, observe.Event{Kind: observe.OperationStarted, Operation: o})
	}
}

// Ended records the end of o, a send, a receive or a probe whose End is set.
func (r *Recorder) Ended(ctx context.Context, o observe.Operation, err error) {
	if err != nil && errors.Is(err, errs.ErrWithdrawn) { // not a failure
		o.Withdrawn = true
		o.Bytes = 0
		err = nil
	}
	r.add(ctx, &entry{Operation: o}, err)
}

// EndedUntimed is like Ended for a message that succeeded too quickly to be timed. There must be no
// observer.
func (r *Recorder) EndedUntimed(name string, seq uint64, peer, bytes int) {
	r.mu.Lock()
	o := &r.nextEntry().Operation
	*o = observe.Operation{} // and then field by field, because a literal would be built elsewhere and copied
	o.Name = name
	o.Seq = seq
	o.Peer = peer
	o.Bytes = bytes
	r.mu.Unlock()
}

// nextEntry returns the entry for the next operation, whose contents are stale. The caller holds r.mu.
func (r *Recorder) nextEntry() *entry {
	oldest := r.timed.Next() // zero until the ring is full
	if !oldest.IsP2P() {
		r.dropped = oldest.Seq
	}
	return oldest
}

// add records that the operation e has ended with err, and tells the observer.
func (r *Recorder) add(ctx context.Context, e *entry, err error) {
	e.Failed = err != nil

	r.mu.Lock()
	*r.nextEntry() = *e
	r.mu.Unlock()

	if r.Observed() { // without the lock, because the observer may call Record
		r.emit(ctx, observe.Event{Kind: observe.OperationEnded, Operation: e.Operation, Err: err})
	}
}

// Record returns the current state and the latest operations and messages, at most limit of each.
func (r *Recorder) Record(limit int) *observe.Record {
	record := &observe.Record{Group: *r.group, CPUWait: hostinfo.CPUWait()}

	// Collectives continue meanwhile. The record describes them as of this one reading.
	latest, running := r.cfg.Health.Ops.Latest()
	record.Collectives = latest
	completed := latest
	if running {
		op, _ := r.untimed(latest)
		op.Start = r.cfg.Tracer.Start()
		op.Background, op.Awaited = r.cfg.Attention()
		record.Running = append(record.Running, op)
		completed--
	}

	pending := r.cfg.Pending()
	record.Running = append(record.Running, pending[:min(len(pending), limit)]...)
	record.Control = r.control.latest()
	if peer := r.awaitedPeer(record); peer >= 0 {
		record.Wait = &observe.Wait{Peer: peer}
	}

	if failure, ok := errors.AsType[*errs.RankError](r.cfg.Health.Failure()); ok {
		record.Abort = &observe.Abort{Rank: failure.Rank, Error: failure.Error()}
	}
	if cpu, ok := hostinfo.PinnedCPU(); ok {
		record.PinnedCPU = &cpu
	}

	record.Account = r.account()
	r.addHistory(record, completed, limit)
	record.Time = observe.Now() // last, so that no time in the record is later
	record.Uptime = time.Since(processStart)
	return record
}

// awaitedPeer returns the rank that the blocking operations in record are waiting for, or -1.
func (r *Recorder) awaitedPeer(record *observe.Record) int {
	blocking := record.Blocking()
	if len(blocking) == 0 {
		return -1
	}

	o := &blocking[0]
	switch {
	case o.Name == observe.Close:
		return r.cfg.Health.ClosingFor()
	case o.Control: // waits for the store
		return -1
	case o.IsP2P():
		return o.Peer
	}
	return r.cfg.Health.CollectiveWaitingFor()
}

// maxWaits limits the processes in a record's account, so that the records of a job grow linearly with its size.
const maxWaits = 32

func (r *Recorder) account() *observe.Account {
	a := r.cfg.Account.Ledger.Account()
	a.Total.Truncate(maxWaits)
	a.Recent.Truncate(maxWaits)
	return a
}

// addHistory adds the latest messages and operations, at most limit of each. It omits the collectives
// after last.
func (r *Recorder) addHistory(record *observe.Record, last uint64, limit int) {
	spans := r.cfg.Tracer.Messages()
	record.Spans = spans[max(len(spans)-limit, 0):]
	record.SpansDropped = len(spans) >= min(limit+1, trace.RingSize)

	r.mu.Lock()
	timed := r.timed.All()
	record.Dropped = r.dropped
	r.mu.Unlock()

	record.Operations = r.mergeUntimed(timed, last)
	record.DropOperations(max(len(record.Operations)-limit, 0))
}

// maxUntimed is the number of latest collectives that a record has even if they were not timed.
const maxUntimed = 16

// mergeUntimed returns the operations in timed up to collective last. It fills the gaps in the sequence
// numbers of the latest maxUntimed collectives with those that were not timed.
func (r *Recorder) mergeUntimed(timed []entry, last uint64) []observe.Operation {
	next := uint64(1) // the first collective that may have to be filled in
	if last > maxUntimed {
		next = last - maxUntimed + 1
	}

	var operations []observe.Operation
	for _, e := range timed {
		if e.IsP2P() {
			operations = append(operations, e.Operation)
			continue
		}
		if e.Seq > last { // completed after Record read the progress
			continue
		}

		operations = r.appendUntimed(operations, next, e.Seq)
		next = max(next, e.Seq+1)

		e.call.Seq = e.Seq
		e.Call = r.cfg.Health.DescribeCall(e.call)
		operations = append(operations, e.Operation)
	}
	return r.appendUntimed(operations, next, last+1)
}

// appendUntimed appends the collectives from lo up to but excluding hi, if their calls are still known.
func (r *Recorder) appendUntimed(operations []observe.Operation, lo, hi uint64) []observe.Operation {
	for seq := lo; seq < hi; seq++ {
		if op, known := r.untimed(seq); known {
			operations = append(operations, op)
		}
	}
	return operations
}

// untimed describes a recent collective, and reports whether its call is still known.
func (r *Recorder) untimed(seq uint64) (op observe.Operation, known bool) {
	call := r.cfg.Health.Ops.Call(seq)
	if call == nil {
		return observe.Operation{Name: "collective", Seq: seq}, false
	}

	op = observe.Operation{Name: record.CallName(call), Seq: seq, Call: r.cfg.Health.DescribeCall(*call)}
	r.cfg.Describe(&op, call)
	return op, true
}
