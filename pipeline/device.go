package pipeline

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// devices runs jobs whose buffers are in device memory. The [GPUPath] determines whether a flow is
// reduced on the device or on the host. The messages are the same either way, so each rank chooses
// independently.
type devices struct {
	r         *Runner
	executors map[executorKey]*executor // a nil entry records that creation failed
	queues    map[reduce.Device]*deviceQueues
	pending   *staging.Queue // has the previous job's unfinished work, if any
	reported  bool           // a job has already returned the error
	asyncErr  error          // error from pending work that no job reported
	path      string         // of the current job; see GPUInfo
	info      atomic.Value   // GPUInfo
}

type executorKey struct {
	device reduce.Device
	path   GPUPath
}

// deviceQueues holds a device's queues for device-to-host copies (out), host-to-device copies (in)
// and intra-node work, which is not traced.
type deviceQueues struct{ out, in, intranode *staging.Queue }

func (dq *deviceQueues) stop() error {
	return errors.Join(dq.out.Stop(), dq.in.Stop(), dq.intranode.Stop())
}

// deviceOf returns the device that holds j's buffers, and its queue for intra-node work. The
// buffers must not be on different devices.
func (d *devices) deviceOf(j *Job) (reduce.Device, *staging.Queue, error) {
	var on mem.Device
	for _, b := range []transport.MemoryRegion{j.Source.Region, j.Result.Region} {
		if b != nil && b.Memory().Device() != nil {
			on = b.Memory().Device()
		}
	}
	dev, err := asReduceDevice(on)
	if err != nil {
		return nil, nil, err
	}
	dq, err := d.queuesFor(dev)
	if err != nil {
		return nil, nil, err
	}
	return dev, dq.intranode, nil
}

func asReduceDevice(on mem.Device) (reduce.Device, error) {
	dev, ok := on.(reduce.Device)
	if !ok {
		return nil, fmt.Errorf("%w: device %v does not implement reduce.Device", transport.ErrNotSupported, on)
	}
	return dev, nil
}

func (d *devices) queuesFor(dev reduce.Device) (dq *deviceQueues, err error) {
	if dq = d.queues[dev]; dq != nil {
		return dq, nil
	}
	dq = &deviceQueues{}
	if dq.out, err = staging.NewQueue(dev, d.r.tracer, trace.Copying, false); err != nil {
		return nil, err
	}
	if dq.in, err = staging.NewQueue(dev, d.r.tracer, trace.Copying, true); err != nil {
		return nil, errors.Join(err, dq.stop())
	}
	if dq.intranode, err = staging.NewQueue(dev, nil, trace.Copying, false); err != nil {
		return nil, errors.Join(err, dq.stop())
	}
	d.queues[dev] = dq
	return dq, nil
}

// GPUInfo describes how a collective moved the data of its GPU buffers.
type GPUInfo struct {
	// PeerAccess reports whether the ranks of this host read each other's GPU memory.
	PeerAccess bool
	// Path is the name of the [GPUPath] taken, or "" if peer access moved all the data.
	Path string
}

// GPUInfo describes the latest job with device buffers. It may be called during a run.
func (r *Runner) GPUInfo() GPUInfo {
	info, _ := r.devices.info.Load().(GPUInfo)
	return info
}

// run executes a job with device buffers, honoring its wait and done events.
func (d *devices) run(ctx context.Context, j *Job) error {
	if err := d.waitEvent(ctx, j); err != nil {
		return err
	}
	d.path = ""
	before := d.r.node.DeviceOperations()
	if err := d.dispatch(ctx, j); err != nil {
		return err
	}
	if info := (GPUInfo{d.r.node.DeviceOperations() > before, d.path}); info != d.r.GPUInfo() {
		d.info.Store(info)
	}
	if j.DoneEvent != nil {
		return d.recordDone(j)
	}
	return nil
}

// dispatch runs an intra-node job on the devices if all ranks can. Otherwise shared-memory programs
// and eager messages need a host copy.
func (d *devices) dispatch(ctx context.Context, j *Job) error {
	node, shared, eager := d.r.node, j.Program.UsesSharedMemory(), d.r.eager != nil && d.r.eager.accepts(j)
	local := node != nil && (shared || eager && node.RunsEager(j) || node.MayBypass(j))
	if local && deviceCanRun(j) {
		dev, queue, err := d.deviceOf(j)
		if err != nil {
			return err
		}
		if done, err := node.RunOnDevices(ctx, j, intranode.Device{Device: dev, Queue: queue}); done || err != nil {
			return err
		}
	}
	if shared || eager {
		return d.runOnHost(ctx, j)
	}
	return d.r.dispatch(ctx, j)
}

// waitEvent blocks until j.WaitEvent has completed.
func (d *devices) waitEvent(ctx context.Context, j *Job) error {
	if j.WaitEvent == nil {
		return nil
	}
	d.r.control.SetWaitingFor(j.Rank()) // waiting for the application's own GPU work
	defer d.r.control.SetWaitingFor(-1)
	dev, _, err := d.deviceOf(j)
	for start, done := time.Now(), false; err == nil && !done; {
		if done, err = dev.QueryEvent(j.WaitEvent); err == nil && !done {
			err = d.r.control.Err(ctx)
		}
		if time.Since(start) > transport.SpinDuration {
			time.Sleep(transport.SpinDuration / 10)
		} else {
			runtime.Gosched()
		}
	}
	return err
}

// runOnHost runs j on a host copy of its buffers.
func (d *devices) runOnHost(ctx context.Context, j *Job) error {
	d.path = HostReduction.String()
	dev, _, err := d.deviceOf(j)
	if err != nil {
		return err
	}
	dq, err := d.queuesFor(dev)
	if err != nil {
		return err
	}
	k, err := d.r.staging.Stage(j, dev)
	if err == nil {
		err = staging.CopyIn(dq.out, j, k)
	}
	if err == nil {
		err = dq.out.Sync(ctx, &d.r.control)
	}
	if err == nil {
		err = d.r.dispatch(ctx, k)
	}
	if err == nil {
		d.pending = dq.in
		err = staging.CopyOut(dq.in, j, k)
	}
	return d.finish(ctx, j, err)
}

// finish waits for j's pending device work, unless j has a done event. Even then it waits if the
// tracer needs the end time.
func (d *devices) finish(ctx context.Context, j *Job, err error) error {
	if err != nil || j.DoneEvent != nil && !d.r.tracer.Detailed() {
		d.reported = err != nil
		return err
	}
	return d.sync(ctx)
}

// sync waits for the pending device work of the latest job.
func (d *devices) sync(ctx context.Context) error {
	if d.pending == nil {
		return nil
	}
	err := d.pending.Sync(ctx, &d.r.control)
	if err == nil {
		d.pending = nil
	}
	d.reported = err != nil
	return err
}

// recordDone records j.DoneEvent after all of j's device work.
func (d *devices) recordDone(j *Job) error {
	_, q, err := d.deviceOf(j)
	if d.pending != nil {
		q = d.pending
	}
	if err != nil {
		return err
	}
	return q.Record(j.DoneEvent)
}

// runFlow runs j's flow on its device, falling back to reduction on the host.
func (d *devices) runFlow(ctx context.Context, j *Job) error {
	dev, _, err := d.deviceOf(j)
	if err != nil {
		return err
	}
	if deviceCanRun(j) {
		if exec := d.deviceExecutor(dev, j.Program.Mixed()); exec != nil {
			d.path = exec.path.String()
			err := d.r.loop.run(ctx, j, exec)
			if errors.Is(err, errNoDeviceMemory) {
				d.logFallback(exec, err)
			} else {
				if err == nil { // make the NIC's writes to the caller's buffers visible
					d.pending = exec.work
					err = exec.work.Flush(staging.NoID)
				}
				return d.finish(ctx, j, err)
			}
		}
	}
	if j.Wire != nil { // the CPU converts to the wire datatype
		return d.runOnHost(ctx, j)
	}
	exec, err := d.hostExecutor(dev)
	if err != nil {
		return err
	}
	d.pending, d.path = exec.in, HostReduction.String()
	return d.finish(ctx, j, d.r.loop.run(ctx, j, exec))
}

// deviceCanRun reports whether j's buffers are all on a device that supports its operator and wire
// datatype.
func deviceCanRun(j *Job) bool {
	if !j.Source.OnDeviceOrNil() || !j.Result.OnDeviceOrNil() || j.Wire != nil && j.Wire.To == reduce.Int128 {
		return false
	}
	return j.Reducer == nil || slices.Contains(reduce.Ops(), j.Reducer.Op().Base())
}

// logFallback warns, once per executor, that err forces messages through host memory.
func (d *devices) logFallback(exec *executor, err error) {
	if exec.loggedFallback {
		return
	}
	exec.loggedFallback = true
	message, fix := "cannot set up staging on the GPU", "free some GPU memory"
	if exec.path == GPUDirectRDMA && !errors.Is(err, errNoDeviceMemory) {
		message = "GPUDirect RDMA is unavailable"
		fix = "use NVIDIA's open kernel modules or run modprobe nvidia-peermem, or select another GPUPath"
	}
	d.r.cfg.Logger.Warn(message+", falling back to host memory", "device", exec.device, "cause", err, "fix", fix)
}

// deviceExecutor returns the executor that reduces on dev, or nil if the host must reduce.
func (d *devices) deviceExecutor(dev reduce.Device, mixed bool) (exec *executor) {
	if d.r.cfg.GPUPath == GPUDirectRDMA && d.r.tr.Caps().Supports(mem.OnDevice) {
		exec = d.executorFor(executorKey{dev, GPUDirectRDMA})
	}
	if exec == nil && (d.r.cfg.GPUPath == HostStaging || d.r.cfg.GPUPath == GPUDirectRDMA && mixed) {
		exec = d.executorFor(executorKey{dev, HostStaging})
	}
	return exec
}

// executorFor returns the on-device executor for k, creating it on first use. It returns nil if
// creation fails.
func (d *devices) executorFor(k executorKey) *executor {
	exec, tried := d.executors[k]
	if tried {
		return exec
	}
	gpuDirect := k.path == GPUDirectRDMA
	exec = &executor{device: k.device, path: k.path, bounces: map[*channel]*staging.Slots{}, capacity: d.r.host.capacity}
	exec.slots.Alloc = staging.DeviceAllocator(d.r.tr, k.device, gpuDirect)
	exec.allocBounce = exec.slots.Alloc
	if !gpuDirect {
		exec.allocBounce = staging.PinnedAllocator(staging.PoolAllocator(d.r.tr, d.r.pool), k.device)
	}
	err := exec.openQueues(k.device, d.r.tracer)
	if err == nil && gpuDirect { // check that the transport can register device memory
		err = exec.slots.Reset(d.r.cfg.SubChunk, 1)
	}
	if err != nil {
		d.logFallback(exec, err)
		_ = exec.close() // the cause has been logged
		exec = nil
	}
	d.executors[k] = exec
	return exec
}

// hostExecutor returns the executor that reduces dev's buffers on the host.
func (d *devices) hostExecutor(dev reduce.Device) (*executor, error) {
	k := executorKey{dev, HostReduction}
	if exec := d.executors[k]; exec != nil {
		return exec, nil
	}
	dq, err := d.queuesFor(dev)
	if err != nil {
		return nil, err
	}
	exec := newHostExecutor(d.r.tr, d.r.pool, d.r.tracer)
	exec.hostReduction, exec.capacity, exec.out, exec.in, exec.bounces = true, maxStagingBytes, dq.out, dq.in, d.r.host.bounces
	exec.slots.Alloc = staging.PinnedAllocator(staging.HeapAllocator(d.r.tr), dev)
	exec.queues = []*staging.Queue{exec.work, exec.in, exec.out, exec.local}
	d.executors[k] = exec
	return exec, nil
}

// drain stops all device queues. It saves any unreported error for close.
func (d *devices) drain() {
	for d.pending != nil && d.pending.Busy() && d.asyncErr == nil && !d.reported {
		_, d.asyncErr = d.pending.Poll(nil)
		runtime.Gosched()
	}
	for _, exec := range d.executors {
		if exec != nil {
			_ = exec.stop() // the failure has already been reported
		}
	}
	for _, dq := range d.queues {
		_ = dq.stop()
	}
}

func (d *devices) close() error {
	errs := []error{d.asyncErr}
	for _, exec := range d.executors {
		if exec != nil {
			errs = append(errs, exec.close())
		}
	}
	for _, dq := range d.queues {
		errs = append(errs, dq.stop())
	}
	return errors.Join(errs...)
}
