package pipeline

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// A Job describes one rank's part in one collective call.
type Job = job.Job

// MaxEagerSize is the largest input in bytes that any eager protocol handles. Pass it to
// Job.Prepare.
const MaxEagerSize = program.MaxBruckBytes

// A Runner executes jobs sequentially over one transport. It is not safe for concurrent use, except
// for [Runner.Abort], [Runner.WaitingFor] and [Runner.SetWaitingFor].
type Runner struct {
	cfg         Config
	tr          transport.Transport
	pool        *mem.Pool
	control     job.Control
	tracer      *trace.Tracer
	connections connections
	loop        loop
	eager       *eager          // nil if the eager protocol is disabled
	node        *intranode.Node // nil without local peers
	host        *executor
	devices     devices
	staging     *staging.Buffer  // host copy of a job's device buffers
	hostCopy    *staging.Buffer  // shared or converted copy of a job's host buffers, or the outbox
	connected   *program.Program // latest program whose peers were connected
}

// New returns a Runner that sends over tr and takes scratch memory from pool. The caller keeps
// ownership of both. connect opens connections on demand and may be nil if no program sends
// messages. local describes the ranks that share memory with this one and may be nil.
func New(tr transport.Transport, connect Connector, local *intranode.LocalGroup, pool *mem.Pool, cfg Config) (*Runner, error) {
	cfg, err := cfg.Validate(pool.Stats().Limit)
	if err != nil {
		return nil, err
	}
	cfg.Depth = min(cfg.Depth, tr.Caps().QueueDepth-1)
	r := &Runner{cfg: cfg, tr: tr, pool: pool, tracer: new(trace.Tracer)}
	r.control.Tracer = r.tracer
	r.host = newHostExecutor(tr, pool, r.tracer)
	r.connections = connections{
		connect: connect, out: map[int]*channel{}, in: map[int]*channel{},
		fingerprints: fingerprints{alloc: staging.PoolAllocator(tr, pool)},
	}
	r.devices = devices{r: r, executors: map[executorKey]*executor{}, queues: map[reduce.Device]*deviceQueues{}}
	var shared transport.SharedMemory
	if local != nil {
		shared = local.SharedMemory
		queue := staging.NewCPUQueue(nil, trace.Reducing)
		if r.node, err = intranode.New(*local, cfg.intranode(), &r.control, pool, queue); err != nil {
			return nil, err
		}
	}
	r.staging, r.hostCopy = staging.NewBuffer(tr, shared), staging.NewBuffer(tr, shared)
	r.loop = loop{
		cfg: &r.cfg, tr: tr, control: &r.control, tracer: r.tracer,
		connections: &r.connections, node: r.node, windowCache: map[*program.Flow]*windows{},
		variants: map[variantKey]*program.Program{}, hostCopy: r.hostCopy,
	}
	if local != nil {
		r.loop.waiter = newMixedWaiter(tr, len(local.Ranks))
	}
	if cfg.WorldSize > 1 {
		r.eager = &eager{
			tr: tr, connections: &r.connections, control: &r.control, tracer: r.tracer,
			alloc: staging.PoolAllocator(tr, pool), in: map[int]*eagerRecv{},
		}
	}
	return r, nil
}

// Close releases the scratch memory. It must not be called during a run.
func (r *Runner) Close() error {
	errs := []error{
		r.devices.close(), r.host.close(), r.staging.Close(),
		r.hostCopy.Close(), r.connections.close(),
	}
	if r.eager != nil {
		errs = append(errs, r.eager.close())
	}
	if r.node != nil {
		errs = append(errs, r.node.Close())
	}
	return errors.Join(errs...)
}

// Abort makes the current run and all later runs return err. Only the first call has an effect.
func (r *Runner) Abort(err error) {
	if !r.control.Abort(err) {
		return
	}
	r.tr.Wake()
	r.connections.cancel(err)
	if r.node != nil { // shared memory may belong to a different transport
		r.node.SharedMemory.Wake()
	}
}

// WaitingFor returns the rank that the current run is blocked on, or -1.
func (r *Runner) WaitingFor() int { return r.control.WaitingFor() }

// SetWaitingFor sets the rank returned by WaitingFor. It is intended for a blocked [Connector].
func (r *Runner) SetWaitingFor(rank int) { r.control.SetWaitingFor(rank) }

// Tracer returns the source of the spans of all runs.
func (r *Runner) Tracer() *trace.Tracer { return r.tracer }

// Unexport waits until no local rank has m mapped, the device memory of a registered job.Buffer. It
// must not be called during a run.
func (r *Runner) Unexport(m mem.Memory) error {
	if r.node == nil {
		return nil
	}
	return r.node.Unexport(m)
}

// OwnerOf returns the local rank whose buffer was mapped at address in the latest job, or -1.
func (r *Runner) OwnerOf(address uintptr) int {
	if r.node == nil {
		return -1
	}
	return r.node.OwnerOf(address)
}

// Run executes j and returns when the result is complete and no request is outstanding. If j has a
// DoneEvent, the device may still be writing the result until that event completes.
//
// After an error, the caller must close the transport and call [Runner.Drain] before reusing the
// buffers. A panic in a user-defined operator or from a memory fault is returned as an error.
func (r *Runner) Run(ctx context.Context, j *Job) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = reduce.RecoveredError(v)
		}
	}()
	if err := r.control.Aborted(); err != nil {
		return err
	}
	if j.Eager == nil {
		if size := segmentSize(j); size > 0 {
			return r.runSegments(ctx, j, size)
		}
	}
	if err := r.devices.sync(ctx); err != nil { // the previous job may have left device work pending
		return err
	}
	if j.OnDevice {
		return r.devices.run(ctx, j)
	}
	return r.dispatch(ctx, j)
}

// dispatch runs j with the protocol that suits its program and size. Eager and shared-memory jobs
// must be in host memory.
func (r *Runner) dispatch(ctx context.Context, j *Job) error {
	p := j.Program
	switch {
	case r.node != nil && intranode.IsSmall(j) && !j.Widens() && p.UsesSharedMemory():
		return r.node.RunEager(ctx, j) // first, because its latency is the most sensitive to the other checks
	case j.Wire != nil && r.eager != nil && r.eager.accepts(j):
		return r.runOnCopy(ctx, j)
	case r.eager != nil && r.eager.accepts(j):
		return r.runEager(ctx, j)
	case r.node != nil && r.node.MayBypass(j):
		if done, err := r.node.TryBypass(ctx, j); done || err != nil {
			return err
		}
		fallthrough
	case !p.UsesSharedMemory():
		return r.runFlow(ctx, j)
	case r.node == nil:
		return errNoLocalGroup
	case j.Wire != nil && j.MaxSourceLen <= intranode.EagerBufferSize, !r.node.CanStage(j):
		return r.runOnCopy(ctx, j)
	}
	return r.node.Run(ctx, j)
}

// runEager connects j's peers on first use and runs the eager protocol.
func (r *Runner) runEager(ctx context.Context, j *Job) error {
	if r.node != nil && r.node.RunsEager(j) {
		return r.node.RunEager(ctx, j)
	}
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

// runFlow runs a message-passing program on the executor that suits j's buffers.
func (r *Runner) runFlow(ctx context.Context, j *Job) error {
	p := j.Program
	if p.Mixed() && r.node == nil {
		return errNoLocalGroup
	}
	if r.connected != p {
		if err := r.Connect(ctx, p.Peers); err != nil {
			return err
		}
		r.connected = p
	}
	if j.OnDevice {
		return r.devices.runFlow(ctx, j)
	}
	return r.loop.run(ctx, j, r.host)
}

// Connect opens connections to the peers that are not connected yet. Each of them must do the same,
// either by calling Connect or in a collective. It must not be called during a run.
func (r *Runner) Connect(ctx context.Context, peers []int) error {
	missing, err := r.connections.open(ctx, &r.control, peers)
	if err != nil {
		return err
	}
	return r.reserve(missing)
}

// maxReservedPeers limits the reservations in a group that is too large for a full mesh. One
// AllToAll would otherwise pin the whole pool.
const maxReservedPeers = 4

// reserve preallocates eager buffers, scratch slots and bounce buffers for new peers if the
// transport pins memory. The application might otherwise exhaust the locked-memory limit first.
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
	sources := len(r.connections.in)
	if excess := sources - maxReservedPeers; excess > 0 && r.cfg.WorldSize > program.MaxMeshRanks {
		sources, peers = maxReservedPeers, peers[:max(len(peers)-excess, 0)]
	}
	size, want := r.cfg.SubChunk, slotsNeeded(r.cfg.Depth, sources, windowsInFlight*subChunksPerWindow)
	want = min(want, staging.MaxSlots(r.host.capacity/4*3, size)) // leave room for bounce buffers
	if err := r.host.slots.Reset(size, want); r.host.slots.Count() == 0 {
		return err
	}
	for _, peer := range peers {
		r.host.reserveBounces(size, r.connections.out[peer], r.connections.in[peer])
	}
	return nil
}

// Drain discards the remaining completions of a closed transport, releases on-demand registrations
// and revokes local peers' access, so that the caller can reuse its buffers.
func (r *Runner) Drain() {
	r.devices.drain()
	for {
		if n, err := r.tr.Poll(r.loop.completions[:]); n == 0 || err != nil {
			break
		}
	}
	if r.loop.windows != nil {
		for _, w := range r.loop.windows {
			_ = r.loop.deregister(w) // the failure has already been reported
		}
	}
	if r.node != nil {
		r.node.Revoke()
	}
}
