package pipeline

import (
	"context"
	"runtime"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// pollBatch is the maximum number of completions per poll.
const pollBatch = 64

// cancelCheckInterval is the number of busy loop iterations between checks for cancellation.
const cancelCheckInterval = 64

// loop is the progress loop. It runs a flow, which is a graph of sends, receives, reductions and
// copies, by starting each sub-chunk of each operation when it becomes ready and handling its
// completion. It is not safe for concurrent use.
type loop struct {
	// These belong to the Runner.
	tr          transport.Transport
	control     *job.Control
	tracer      *record.Tracer
	connections *connections
	node        *intranode.Node // nil without local peers
	hostCopy    *staging.Buffer // holds the outbox

	// These are kept between runs, so that a repeated collective allocates nothing.
	windowCache map[*program.Flow]*windows
	variants    map[variantKey]*program.Program // cache of program.CompileFor
	waiter      mixedWaiter
	locals      []*channel       // for local routes
	borrowed    []reduce.Operand // by slot: a local message that a reduction reads in place of the slot
	ids         []uint64         // of completed work; see pollQueues
	operands    []mem.Memory     // see reduceSubChunk
	typed       []reduce.Operand // see reduceFused
	completions [pollBatch]transport.Completion

	flowState
}

// flowState is the state of the running flow. Each run starts with a new one.
type flowState struct {
	cfg         *Config
	job         *job.Job
	program     *program.Program // job.Program or a variant of it
	flow        *program.Flow    // of program
	executor    *executor
	partition   partition
	asyncResult bool  // run may return while a device is still copying the result
	fused       bool  // reductions convert their operands themselves; see reduceFused
	err         error // the first failure; see setError

	windows          *windows
	retired, started int // windows [retired, started) are in flight
	maxWindows       int // limit on windows in flight

	sends, recvs []*channel // one per route of the flow
	depth        int        // limit on sub-chunks in flight per connection

	heldChunks    int         // chunks that a window may keep in slots
	starved       []requestID // reductions and copies that wait for a free slot, oldest first
	reserved      []int16     // slots for conversions; see conversionSlots
	registrations registrations

	// These are used only by flows with local routes.
	localsInUse int // length of the part of loop.locals that is in use
	outbox      outboxLayout
	withinHost  bool       // all ranks are local and on devices; see mayBorrow and waitsForBatch
	rawInputs   bool       // local ranks pass their inputs without converting them; see isRawInput
	ownOutbox   mem.Memory // empty until it is needed
}

// run executes the flow of j on exec. The peers must be connected.
func (l *loop) run(ctx context.Context, j *Job, exec *executor, cfg *Config) error {
	if err := l.prepare(j, exec, cfg); err != nil {
		return err
	}

	if l.program.Mixed() {
		return l.runMixed(ctx)
	}
	return l.runToCompletion(ctx)
}

// runToCompletion runs a prepared flow.
func (l *loop) runToCompletion(ctx context.Context) error {
	if err := l.postFingerprints(); err != nil {
		return err
	}

	for iteration := 0; !l.finished(); iteration++ {
		events, err := l.progress()
		if err != nil {
			return err
		}

		if events == 0 {
			if err := l.idle(ctx); err != nil {
				return err
			}
			continue
		}

		l.control.Log.SetWaitingFor(-1)
		if iteration%cancelCheckInterval == 0 {
			if err := l.control.Err(ctx); err != nil {
				return err
			}
		}
	}

	l.control.Log.SetWaitingFor(-1)
	return nil
}

// progress does everything that is possible without blocking, and returns the number of events that it
// has processed. One call advances many sub-chunks, each in a different stage.
func (l *loop) progress() (events int, err error) {
	events = l.advanceWindows()
	events += l.retryStarved()

	// Post what is ready. This registers or copies the sub-chunks that need it.
	for _, c := range l.recvs {
		events += l.postReceives(c)
	}
	for _, c := range l.sends {
		events += l.postSends(c)
	}
	if l.err != nil {
		return 0, l.rootCause(l.err)
	}

	// Handle what has been sent or received. This starts the reductions.
	polled, err := l.tr.Poll(l.completions[:])
	if err != nil {
		return 0, err
	}
	if l.executor.receivesOnDevice(l.job) {
		l.noteReceives(l.completions[:polled])
	}
	for i := range l.completions[:polled] {
		if err := l.complete(&l.completions[i]); err != nil {
			return 0, err
		}
	}
	events += polled

	// Handle what has been reduced or copied. The next call sends it.
	events += l.pollQueues()
	if events > 0 && l.err == nil && l.program.Mixed() {
		l.publishLocal()
	}
	return events, l.err
}

// idle pauses after a call of progress that found nothing to do.
func (l *loop) idle(ctx context.Context) error {
	if err := l.control.Err(ctx); err != nil {
		return err
	}
	if l.executor.busy() {
		// Work that completes on a device does not wake the transport, so keep polling.
		runtime.Gosched()
		return nil
	}
	return l.wait(ctx)
}

// finished reports whether the flow is complete.
func (l *loop) finished() bool {
	return l.retired == l.partition.windows && l.connections.fingerprints.pending == 0
}

// setError records err for progress to return, unless the run has already failed. A nil err has no effect.
func (l *loop) setError(err error) {
	if l.err == nil {
		l.err = err
	}
}

type variantKey struct {
	program *program.Program
	mode    program.Mode
}

// programFor returns the form of j's program that exec can run. The plain form keeps partial results
// in the result buffer, which exec may be unable to access and whose elements may be too narrow.
func (l *loop) programFor(j *Job, exec *executor) (*program.Program, error) {
	key := variantKey{program: j.Program}
	switch {
	case exec.hostReduction:
		key.mode = program.Staged
	case j.Widens():
		key.mode = program.Widened
	default:
		return j.Program, nil
	}

	if variant := l.variants[key]; variant != nil {
		return variant, nil
	}
	variant, err := program.CompileFor(j.Program.Schedule, j.Program.Rank, key.mode)
	if err != nil {
		return nil, err
	}
	l.variants[key] = variant
	return variant, nil
}

// prepare resets the loop for j and allocates its scratch memory. It sends nothing.
func (l *loop) prepare(j *job.Job, exec *executor, cfg *Config) error {
	p, err := l.programFor(j, exec)
	if err != nil {
		return err
	}

	windows := l.windowsOf(p)
	l.flowState = flowState{
		cfg:           cfg,
		job:           j,
		program:       p,
		flow:          p.Flow,
		executor:      exec,
		partition:     partitionOf(j, cfg),
		asyncResult:   exec.hostReduction && j.DoneEvent != nil,
		fused:         exec.device != nil && canFuse(j),
		windows:       windows,
		sends:         l.sends[:0],
		recvs:         l.recvs[:0],
		heldChunks:    heldChunks(j, p),
		starved:       l.starved[:0],
		reserved:      l.reserved[:0],
		registrations: registrations{budget: maxRegistered, warned: l.registrations.warned},
	}

	for i := range l.flow.Out {
		l.sends = append(l.sends, l.channelOf(&l.flow.Out[i], true))
	}
	for i := range l.flow.In {
		l.recvs = append(l.recvs, l.channelOf(&l.flow.In[i], false))
	}
	return l.allocScratch()
}
