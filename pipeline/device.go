package pipeline

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// maxStagingBytes limits the scratch memory of staged programs, unless a single window needs more.
const maxStagingBytes = 32 << 20

// minStagedReduction is the size in bytes of the smallest input that the GPU reduces if the transport cannot access GPU memory.
// On an H200 with two ranks and loopback TCP, the GPU and the CPU were about equally fast for 4 MiB. The GPU was faster for 16 MiB
// of bfloat16, and for 64 MiB of float32.
const minStagedReduction = 8 << 20

// gpuInfo describes how a collective moved the data of its GPU buffers.
type gpuInfo struct {
	// PeerAccess reports whether the ranks of this host read each other's GPU memory.
	PeerAccess bool
	// Path is the name of the [job.GPUPath] taken, or "" if peer access moved all the data.
	Path string
}

// devices runs jobs whose buffers are in device memory. The [job.GPUPath] determines whether a flow is
// reduced on the device or on the host. The messages are the same either way, so each rank chooses
// independently. A job takes the first of these ways that works:
//
//	run
//	  dispatch
//	    runWithinHost       the protocol PeerAccess
//	    runOnHostCopy       a protocol that needs host memory
//	    runFlow             the protocol Pipelined
//	      runOnDevice       GPUDirectRDMA or HostStaging; see reducingExecutor
//	      runOnHostCopy     HostReduction with a wire datatype, which copies the whole buffer
//	      runOnHost         HostReduction, which copies one sub-chunk at a time
//
// A job that overlaps with others takes none of these ways; see hostcopy.go.
//
// A job with a done event may return while its last device work is pending. The next job waits for that
// work and returns its error. If there is no next job, drain and close do.
type devices struct {
	r         *Runner
	executors map[executorKey]*executor // a nil entry records that creation failed
	queues    map[reduce.Device]*deviceQueues

	// See runWithinHost.
	withinHost Config
	programs   map[programKey]*program.Program
	flow       job.Job

	pending  *staging.Queue // has the latest job's unfinished work, if any
	reported bool           // the latest job has returned an error, so drain need not check its pending work
	asyncErr error          // error from pending work that no job reported

	// A job cannot start to overlap while device work is pending, so it runs alone. mustLeaveNoWork then makes that job wait
	// for its own device work, even if it has a done event. Otherwise every job in a series with done events would leave
	// work pending, and none would overlap.
	mustLeaveNoWork bool

	path string       // of the current job; see gpuInfo
	info atomic.Value // gpuInfo
}

type executorKey struct {
	device reduce.Device
	path   job.GPUPath
}

// deviceQueues holds a device's queues, except those that on-device executors own.
type deviceQueues struct {
	out *staging.Queue // copies to the host
	in  *staging.Queue // copies from the host
}

func (dq *deviceQueues) stop() error {
	return errors.Join(dq.out.Stop(), dq.in.Stop())
}

// run executes a job with device buffers, honoring its wait and done events.
func (d *devices) run(ctx context.Context, j *job.Job) error {
	if err := d.waitEvent(ctx, j); err != nil {
		return err
	}

	d.path = ""
	operationsBefore := d.r.node.DeviceOperations()
	if err := d.dispatch(ctx, j); err != nil {
		return err
	}

	d.mustLeaveNoWork = false
	d.publishInfo(gpuInfo{PeerAccess: d.r.node.DeviceOperations() > operationsBefore, Path: d.path})

	if j.DoneEvent != nil {
		return d.recordDone(j)
	}
	return nil
}

func (d *devices) publishInfo(info gpuInfo) {
	if previous, _ := d.info.Load().(gpuInfo); info != previous { // Store allocates
		d.info.Store(info)
	}
}

// dispatch runs j with the protocol for its buffers.
func (d *devices) dispatch(ctx context.Context, j *job.Job) error {
	m := &j.Method
	if m.ProtocolFor(j.AllOnDevice()) == job.PeerAccess {
		done, err := d.runWithinHost(ctx, j)
		if done || err != nil {
			return err
		}
	}

	if m.Protocol != job.Pipelined { // steps need host memory
		return d.runOnHostCopy(ctx, j)
	}
	return d.r.runProtocol(ctx, j, m.Protocol) // connects, and continues in d.runFlow
}

// runFlow runs j's flow on its device, falling back to reduction on the host.
func (d *devices) runFlow(ctx context.Context, j *job.Job) error {
	dev, queues, err := d.deviceOf(j)
	if err != nil {
		return err
	}

	if exec := d.reducingExecutor(dev, j); exec != nil {
		done, err := d.runOnDevice(ctx, j, exec)
		if done || err != nil {
			return err
		}
	}

	if j.Wire != nil { // the CPU converts to the wire datatype
		return d.runOnHostCopy(ctx, j)
	}
	return d.runOnHost(ctx, j, d.hostExecutor(dev, queues))
}

// runOnDevice runs j's flow on exec, which reduces on the device. It returns false and a nil error if that is not
// possible. Nothing has been sent then, so the caller can fall back without telling the peers.
func (d *devices) runOnDevice(ctx context.Context, j *job.Job, exec *executor) (done bool, err error) {
	d.path = exec.path.String()
	err = d.r.queue.runFlow(ctx, j, exec, &d.r.cfg)
	if errors.Is(err, errNoDeviceMemory) {
		d.logFallback(exec, err)
		return false, nil
	}

	if err == nil { // make the NIC's writes to the caller's buffers visible
		d.pending = exec.work
		err = exec.work.Flush(reduce.AllDevices)
		exec.work.Fence(staging.NoID)
	}
	return true, d.finish(ctx, j, err)
}

// runOnHost runs j's flow on exec, which copies each sub-chunk to the host and back.
func (d *devices) runOnHost(ctx context.Context, j *job.Job, exec *executor) error {
	d.path = job.HostReduction.String()
	d.pending = exec.in
	err := d.r.queue.runFlow(ctx, j, exec, &d.r.cfg)
	return d.finish(ctx, j, err)
}

// runOnHostCopy runs j, with any protocol, on a host copy of its whole buffers.
func (d *devices) runOnHostCopy(ctx context.Context, j *job.Job) error {
	d.path = job.HostReduction.String()
	dev, queues, err := d.deviceOf(j)
	if err != nil {
		return err
	}

	staged, err := d.copyToHost(ctx, j, dev, queues.out)
	if err != nil {
		return d.finish(ctx, j, err)
	}
	if err := d.r.runProtocol(ctx, staged, j.Method.Protocol); err != nil {
		return d.finish(ctx, j, err)
	}

	d.pending = queues.in
	err = staging.CopyOut(queues.in, j, staged)
	return d.finish(ctx, j, err)
}

// copyToHost returns a job like j whose buffers are on the host, once q has copied j's source to it.
func (d *devices) copyToHost(ctx context.Context, j *job.Job, dev reduce.Device, q *staging.Queue) (*job.Job, error) {
	staged, err := d.r.deviceCopy.Stage(j, dev)
	if err != nil {
		return nil, err
	}
	if err := staging.CopyIn(q, j, staged); err != nil {
		return nil, err
	}
	if err := q.Sync(ctx, &d.r.control); err != nil {
		return nil, err
	}
	return staged, nil
}

// finish ends j, whose outcome so far is err. If necessary, it waits for the pending device work.
func (d *devices) finish(ctx context.Context, j *job.Job, err error) error {
	if err != nil {
		d.reported = true
		return err
	}
	if j.DoneEvent != nil && !d.mustLeaveNoWork { // the caller waits for the event instead
		d.reported = false
		return nil
	}
	return d.sync(ctx)
}

// sync waits for the pending device work of the latest job.
func (d *devices) sync(ctx context.Context) error {
	if d.pending == nil {
		return nil
	}
	if err := d.pending.Sync(ctx, &d.r.control); err != nil {
		d.reported = true
		return err
	}
	d.pending = nil
	d.reported = false
	return nil
}

// waitEvent blocks until j.WaitEvent has completed.
func (d *devices) waitEvent(ctx context.Context, j *job.Job) error {
	if j.WaitEvent == nil {
		return nil
	}
	d.r.control.Log.SetWaitingFor(j.Rank()) // waiting for the application's own GPU work
	defer d.r.control.Log.SetWaitingFor(-1)

	dev, _, err := d.deviceOf(j)
	if err != nil {
		return err
	}

	// Poll, so that an abort can end the wait.
	var pacer spinwait.Pacer
	for {
		done, err := dev.QueryEvent(j.WaitEvent)
		if err == nil && !done {
			err = d.r.control.BeforeWait(ctx)
		}
		if done || err != nil {
			return err
		}
		pacer.Pause()
	}
}

// recordDone records j.DoneEvent after all of j's device work.
func (d *devices) recordDone(j *job.Job) error {
	_, queues, err := d.deviceOf(j)
	if err != nil {
		return err
	}
	if d.pending != nil {
		return d.pending.Record(j.DoneEvent)
	}
	return queues.out.Record(j.DoneEvent) // no queue has unfinished work
}

// deviceOf returns the device that holds j's buffers, and its queues. The buffers must not be on
// different devices.
func (d *devices) deviceOf(j *job.Job) (reduce.Device, *deviceQueues, error) {
	var holder mem.Device
	for _, region := range []transport.MemoryRegion{j.Source.Region, j.Result.Region} {
		if region != nil && region.Memory().Device() != nil {
			holder = region.Memory().Device()
		}
	}
	dev, ok := holder.(reduce.Device)
	if !ok {
		return nil, nil, fmt.Errorf("%w: device %v does not implement reduce.Device", transport.ErrNotSupported, holder)
	}

	queues, err := d.queuesOf(dev)
	if err != nil {
		return nil, nil, err
	}
	return dev, queues, nil
}

// queuesOf returns the queues of dev, which it creates on first use.
func (d *devices) queuesOf(dev reduce.Device) (*deviceQueues, error) {
	if queues := d.queues[dev]; queues != nil {
		return queues, nil
	}

	queues := &deviceQueues{}
	var err error
	if queues.out, err = staging.NewQueue(dev, d.r.tracer, observe.Copying, false); err != nil {
		return nil, err
	}
	if queues.in, err = staging.NewQueue(dev, d.r.tracer, observe.Copying, true); err != nil {
		return nil, errors.Join(err, queues.stop())
	}
	queues.out.MaxBatch = maxBatch
	queues.in.MaxBatch = maxBatch
	d.queues[dev] = queues
	return queues, nil
}

// reducingExecutor returns the executor that reduces j on dev, or nil if the host must reduce.
//
// Without GPUDirect RDMA, the transport delivers the messages to host memory. Reducing a message on the GPU then takes an extra
// copy and a kernel launch. A short job cannot hide their latency, so the CPU reduces it. A long job is faster on the GPU, because
// one CPU core reduces data far more slowly than PCIe copies it. If the job is quantized, only one byte of each element crosses PCIe.
func (d *devices) reducingExecutor(dev reduce.Device, j *job.Job) *executor {
	if j.Method.Protocol != job.Pipelined || !j.AllOnDevice() || !hasDeviceKernels(j) {
		return nil
	}

	switch d.r.cfg.GPUPath {
	case job.HostStaging:
		return d.executorFor(executorKey{dev, job.HostStaging})

	case job.GPUDirectRDMA:
		if d.r.tr.Caps().Supports(mem.OnDevice) {
			if exec := d.executorFor(executorKey{dev, job.GPUDirectRDMA}); exec != nil {
				return exec
			}
		}

		// The transport cannot access the GPU. If the plan has local routes, still reduce on the GPU, because
		// the partial sums of the local ranks are on the GPUs already. A rank that has a host to itself does
		// the same, because a window of such a plan may be too large for the pinned memory of HostReduction.
		isLongReduction := j.Reducer != nil && j.SourceLen >= minStagedReduction
		if j.Program.Schedule.Mixed() || isLongReduction {
			return d.executorFor(executorKey{dev, job.HostStaging})
		}
	}
	return nil
}

// executorFor returns the on-device executor for key, creating it on first use. It returns nil if
// creation fails, and does not try again.
func (d *devices) executorFor(key executorKey) *executor {
	if exec, tried := d.executors[key]; tried {
		return exec
	}

	exec := d.newDeviceExecutor(key)
	err := exec.openQueues(d.r.tracer)
	if err == nil && key.path == job.GPUDirectRDMA { // check that the transport can register device memory
		err = exec.scratchBufs.Reset(min(d.r.cfg.SubChunk, mempool.MaxBuffer), 1)
	}
	if err != nil {
		d.logFallback(exec, err)
		_ = exec.close() // the cause has been logged
		exec = nil
	}

	d.executors[key] = exec
	return exec
}

// newDeviceExecutor returns an on-device executor without queues.
func (d *devices) newDeviceExecutor(key executorKey) *executor {
	// With host staging the scratch buffers are not registered, so every message takes a bounce buffer.
	registersScratch := key.path == job.GPUDirectRDMA
	allocScratchBufs := staging.DeviceAllocator(d.r.tr, key.device, registersScratch)
	allocPinned := d.r.cfg.Pinner.Allocator(staging.RegisteredHeapAllocator(d.r.tr), key.device)
	allocBounce := allocScratchBufs
	if key.path == job.HostStaging {
		allocBounce = allocPinned
	}

	return &executor{
		device:      key.device,
		path:        key.path,
		scratchBufs: staging.ScratchBufs{Alloc: allocScratchBufs},
		capacity:    d.r.host.capacity,
		bounces:     newBounceSet(allocBounce),
		hostBounces: newBounceSet(allocPinned),
	}
}

// hostExecutor returns the executor that reduces dev's buffers on the host, creating it on first use.
func (d *devices) hostExecutor(dev reduce.Device, queues *deviceQueues) *executor {
	key := executorKey{dev, job.HostReduction}
	if exec := d.executors[key]; exec != nil {
		return exec
	}

	// Its scratch buffers are pinned memory outside the pool, and the device copies to and from them.
	exec := newHostExecutor(d.r.tr, d.r.pool, d.r.tracer)
	exec.hostReduction = true
	exec.scratchBufs.Alloc = d.r.cfg.Pinner.Allocator(staging.HeapAllocator(d.r.tr), dev)
	exec.capacity = maxStagingBytes * d.r.cfg.scratchScale()
	exec.bounces = d.r.host.bounces
	exec.out = queues.out
	exec.in = queues.in
	exec.listQueues()

	d.executors[key] = exec
	return exec
}

// logFallback warns, once per executor, that err forces messages through host memory.
func (d *devices) logFallback(exec *executor, err error) {
	if exec.loggedFallback || !staging.DeservesWarning(err) {
		return
	}
	exec.loggedFallback = true

	message := "cannot set up staging on the GPU"
	code := cause.GPUMemory
	if exec.path == job.GPUDirectRDMA && !errors.Is(err, errNoDeviceMemory) {
		message = "GPUDirect RDMA is unavailable"
		code = cause.Of(err, cause.GPUDirectRefused)
	}
	d.r.cfg.Logger.Warn(message+", falling back to host memory", "device", exec.device, "cause", err, "fix", fallbackFixes[code],
		code.Attr())
}

// fallbackFixes holds the advice for each reason to send GPU data through host memory.
var fallbackFixes = map[cause.Code]string{
	cause.GPUMemory:        "free some GPU memory",
	cause.GPUDirectRefused: "check the kernel log and the GPU's BAR1 size, or select another GPUPath",
}

// drain stops all device queues. First it waits for the work of a job that has returned successfully,
// and saves any error for close.
func (d *devices) drain() {
	if d.pending != nil && !d.reported {
		var pacer spinwait.Pacer
		for d.pending.Busy() && d.asyncErr == nil {
			_, d.asyncErr = d.pending.Poll(nil)
			pacer.Pause()
		}
	}

	for _, exec := range d.executors {
		if exec != nil {
			_ = exec.stop() // the failure has already been reported
		}
	}
	for _, queues := range d.queues {
		_ = queues.stop()
	}
}

// close releases the executors and queues. Its error includes the one that drain has saved.
func (d *devices) close() error {
	errs := []error{d.asyncErr}
	for _, exec := range d.executors {
		if exec != nil {
			errs = append(errs, exec.close())
		}
	}
	for _, queues := range d.queues {
		errs = append(errs, queues.stop())
	}
	return errors.Join(errs...)
}
