package pipeline

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/intranode"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// Job is one collective to run.
type Job = job.Job

// MaxEagerSize is the longest payload in bytes that Job.Prepare need look at.
const MaxEagerSize = program.MaxBruckBytes

// Runner runs jobs over one transport, one after the other. One goroutine at a time owns it; Abort and WaitingFor may be called from any.
type Runner struct {
	cfg         Config
	tr          transport.Transport
	pool        *mem.Pool
	control     job.Control
	tracer      *trace.Tracer // nil: nobody wants to know
	connections connections
	loop        loop
	eager       *eager          // nil: no program is for short messages
	node        *intranode.Node // nil: no rank shares memory with this one
	host        *executor
	devices     devices
	staging     *staging.Buffer  // of buffers that something does not reach
	converted   *staging.Buffer  // of those in another type
	wire        *executor        // of flows in another type
	connected   *program.Program // the last whose peers are connected
	batch       batch
}

// New makes a Runner over tr, which connect connects with the peers of programs when they first run; nil is for programs without messages.
// Scratch memory comes from pool.
//
// With share, which may be nil, it also runs programs on the memory of share's ranks.
func New(tr transport.Transport, connect Connector, local *intranode.LocalGroup, pool *mem.Pool, cfg Config) (*Runner, error) {
	cfg, err := cfg.Validate(pool.Stats().Limit)
	if err != nil {
		return nil, err
	}
	cfg.Depth = min(cfg.Depth, tr.Caps().QueueDepth-1)
	r := &Runner{cfg: cfg, tr: tr, pool: pool}
	if cfg.CollectStats {
		r.tracer = &trace.Tracer{}
	}
	r.host = newHostExecutor(tr, pool, r.tracer)
	r.connections = connections{connect: connect, out: map[int]*channel{}, in: map[int]*channel{}, fingerprints: fingerprints{alloc: r.host.allocBounce}}
	r.devices = devices{r: r, executors: map[executorKey]*executor{}, queues: map[reduce.Device]*deviceQueues{}}
	var shared transport.SharedMemory
	if local != nil {
		shared = local.SharedMemory
		if r.node, err = intranode.New(*local, cfg.intranode(), &r.control, pool, staging.NewCPUQueue(nil, trace.Reducing), &r.devices); err != nil {
			return nil, err
		}
	}
	r.staging, r.converted = staging.NewBuffer(tr, shared), staging.NewBuffer(tr, shared)
	r.wire = newHostExecutor(tr, pool, r.tracer)
	r.wire.slots.Alloc, r.wire.capacity, r.wire.bounces = staging.HeapAllocator(tr), maxStagingBytes, r.host.bounces
	r.loop = loop{cfg: &r.cfg, tr: tr, control: &r.control, tracer: r.tracer, connections: &r.connections, node: r.node, windowCache: map[*program.Flow]*windows{}, stagedPrograms: map[*program.Program]*program.Program{}}
	if cfg.WorldSize > 1 {
		r.eager = &eager{tr: tr, connections: &r.connections, control: &r.control, tracer: r.tracer, alloc: r.host.allocBounce, in: map[int]*eagerRecv{}}
	}
	return r, nil
}

// Close gives the scratch memory back. The Runner must not be running.
func (r *Runner) Close() error {
	errs := []error{r.devices.close(), r.host.close(), r.wire.close(), r.staging.Close(), r.converted.Close(), r.connections.close(), r.batch.close()}
	if r.eager != nil {
		errs = append(errs, r.eager.close())
	}
	if r.node != nil {
		r.node.Close()
	}
	return errors.Join(errs...)
}

// Abort makes the current Run, and every later one, return err. The first call wins.
func (r *Runner) Abort(err error) {
	if !r.control.Abort(err) {
		return
	}
	r.tr.Wake()
	r.connections.cancel(err)
	if r.node != nil { // which may sleep on another transport's memory
		r.node.SharedMemory.Wake()
	}
}

// WaitingFor is the rank whose data the current Run is waiting for, or -1.
func (r *Runner) WaitingFor() int { return r.control.WaitingFor() }

// SetWaitingFor has WaitingFor return rank while the Connector waits for it.
func (r *Runner) SetWaitingFor(rank int) { r.control.SetWaitingFor(rank) }

// TakeStats returns what was measured since the last call, and starts again. Nothing is measured without Config.Stages. The Runner must
// not be running.
func (r *Runner) TakeStats() trace.Stats { return r.tracer.Take() }

// OwnerOf is the rank that shared the memory at an address with this one, for the job that ran last; -1 if none did.
func (r *Runner) OwnerOf(address uintptr) int {
	if r.node == nil {
		return -1
	}
	return r.node.OwnerOf(address)
}

// Run executes j and returns when the result is complete and no request is outstanding. On an error the transport must be closed, and its
// completions drained with Drain, before the buffers may be touched again. The panic of a user's operator is an error, and so is that of
// memory which cannot be read, if it panics.
func (r *Runner) Run(ctx context.Context, j *Job) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = reduce.RecoveredError(v)
		}
	}()
	if err := r.control.Aborted(); err != nil {
		return err
	}
	r.tracer.StartRun()
	if err := r.devices.sync(ctx); err != nil { // what the job before left to one
		return err
	}
	if !j.OnDevice {
		return r.run(ctx, j)
	}
	err = r.devices.run(ctx, j)
	if err == nil && j.DoneEvent != nil {
		err = r.devices.recordDone(j)
	}
	return err
}

// run executes a job by the way that its program and length ask for. Those of devices do not get here if they are short.
func (r *Runner) run(ctx context.Context, j *Job) error {
	p := j.Program
	switch {
	case j.Wire != nil && (p.UsesSharedMemory() || p.Mixed() || r.eager != nil && r.eager.accepts(j)):
		return r.runConverted(ctx, j)
	case r.eager != nil && r.eager.accepts(j):
		return r.runEager(ctx, j)
	case !p.UsesSharedMemory():
		return r.runFlow(ctx, j, p, p.Parts[0].Flow)
	case r.node == nil:
		return errors.New("pipeline: the program works on other ranks' memory, but no rank shares memory with this one")
	case p.Mixed():
		return r.runHierarchical(ctx, j)
	}
	done, err := r.node.Run(ctx, j)
	if !done && err == nil {
		return r.devices.runOnHost(ctx, j)
	}
	return err
}

// runEager runs a job of short messages.
func (r *Runner) runEager(ctx context.Context, j *Job) error {
	if !j.Eager.Connected {
		peers, err := r.eager.peers(j)
		if err == nil {
			err = r.Connect(ctx, peers)
		}
		if err != nil {
			return err
		}
		j.Eager.Connected = true
	}
	return r.eager.run(ctx, j)
}

// runFlow runs a part of a program that sends messages.
func (r *Runner) runFlow(ctx context.Context, j *Job, p *program.Program, f *program.Flow) error {
	if r.connected != p {
		if err := r.Connect(ctx, p.Peers); err != nil {
			return err
		}
		r.connected = p
	}
	if j.OnDevice {
		return r.devices.runFlowAtSite(ctx, j, p, f)
	}
	if j.Wire != nil {
		return r.loop.runAt(ctx, j, p, f, r.wire)
	}
	return r.loop.runAt(ctx, j, p, f, r.host)
}

// runConverted runs a job on a copy of its buffers in the type in which its elements travel.
func (r *Runner) runConverted(ctx context.Context, j *Job) error {
	if j.OnDevice {
		return r.devices.runOnHost(ctx, j)
	}
	wire := j.Wire
	wire.Job.Seq, wire.Job.Fingerprint, wire.Job.Check = j.Seq, j.Fingerprint, j.Check
	k, err := r.converted.Stage(wire.Job, nil)
	if err != nil {
		return err
	}
	reduce.Convert(k.Source.Bytes(0, k.SourceLen), wire.To, j.SourceBytes(), wire.From, wire.Prescale)
	if err = r.run(ctx, k); err == nil {
		reduce.Convert(j.Result.Bytes(0, j.ResultLen), wire.From, k.Result.Bytes(0, k.ResultLen), wire.To, 1)
	}
	return err
}

// runHierarchical runs a job whose program works on shared memory within the host and sends messages between hosts: part by part, each on the
// whole message. Callers keep messages short enough for a stand-in of private buffers.
func (r *Runner) runHierarchical(ctx context.Context, j *Job) (err error) {
	if r.connected != j.Program { // all of it, before anybody waits for this rank's memory
		if err := r.Connect(ctx, j.Program.Peers); err != nil {
			return err
		}
	}
	k := j
	if !j.OnDevice && !r.node.IsShared(j) {
		if k, err = r.staging.Stage(j, nil); err != nil {
			return err
		}
		copy(k.Source.Bytes(0, k.SourceLen), j.SourceBytes())
	}
	ready, err := r.node.Begin(ctx, k)
	if !ready && err == nil {
		return r.devices.runOnHost(ctx, j)
	}
	if err != nil {
		return err
	}
	defer r.node.HandleFailure(&err)
	p := r.node.Program()
	for i := range p.Parts {
		part := &p.Parts[i]
		if part.Flow == nil {
			err = r.node.RunOps(ctx, part.SharedOps)
		} else if err = r.node.Sync(ctx); err == nil { // it sends what the part before has added
			err = r.runFlow(ctx, k, p, part.Flow)
		}
		if err != nil {
			return err
		}
	}
	r.node.End()
	if k != j {
		copy(j.Result.Bytes(0, j.ResultLen), k.Result.Bytes(0, k.ResultLen))
	}
	return nil
}

// Connect opens the connections to those of peers that are not connected yet. All of them do the same, here or in a collective. The Runner
// must not be running.
func (r *Runner) Connect(ctx context.Context, peers []int) error {
	missing, err := r.connections.open(ctx, &r.control, peers, r.connections.connect)
	if err != nil {
		return err
	}
	return r.reserve(missing)
}

// reserve takes the memory now that short messages and flows with all sources at once may need, and gives the channels of new peers a slot
// for copies, as long as there is some. Later a program may have registered all that may be.
func (r *Runner) reserve(peers []int) error {
	if len(peers) == 0 || !r.tr.Caps().PinsMemory {
		return nil
	}
	if r.eager != nil && r.cfg.WorldSize <= program.MaxMeshRanks && len(r.connections.in) == r.cfg.WorldSize-1 {
		all := slices.Collect(maps.Keys(r.connections.in))
		if err := errors.Join(r.eager.reserve(all), r.eager.bruck.grow(r.eager.alloc, 0)); err != nil {
			return err
		}
	}
	size, want := r.cfg.SubChunk, slotsNeeded(r.cfg.Depth, len(r.connections.in), windowsInFlight*subChunksPerWindow)
	if err := r.host.slots.Reset(size, min(want, staging.MaxSlots(r.host.capacity, size))); r.host.slots.Count() == 0 {
		return err
	}
	for _, peer := range peers {
		r.host.reserveBounces(size, r.connections.out[peer], r.connections.in[peer])
	}
	return nil
}

// Drain reaps what a closed transport still reports, so that no request is outstanding on the caller's memory, and none of that is
// registered any more.
func (r *Runner) Drain() {
	r.devices.drain()
	for {
		if n, err := r.tr.Poll(r.loop.completions[:]); n == 0 || err != nil {
			break
		}
	}
	if r.loop.windows != nil {
		for _, w := range r.loop.windows {
			_ = r.loop.deregister(w) // the transport has closed, and reported why
		}
	}
	if r.node != nil {
		r.node.Revoke()
	}
}
