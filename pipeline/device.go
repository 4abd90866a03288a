package pipeline

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/engine/intranode"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// devices run jobs whose buffers are on one. A flow runs near the device, in slots there, whose messages leave from there if the transport
// reaches them and else pass through the host; or it runs on the host, where each part of a buffer is copied once. All give the same result,
// and peers cannot tell.
type devices struct {
	r         *Runner
	executors map[executorKey]*executor // nil where there cannot be one
	queues    map[reduce.Device]*deviceQueues
	pending   *staging.Queue // which has the last steps of a job
	reported  bool           // a job has returned an error
	asyncErr  error          // of the last steps, when there was no job left to report it
}

// executorKey names the site of a device.
type executorKey struct {
	device reduce.Device
	path   GPUPath
}

// deviceQueues are a device's queues: of copies from and to its buffers, and of work that stays on devices, which no stage counts.
type deviceQueues struct{ out, in, intranode *staging.Queue }

func (c *deviceQueues) stop() error {
	return errors.Join(c.out.Stop(), c.in.Stop(), c.intranode.Stop())
}

// DeviceOf is the device on which j's buffers are, which are on no other, and what is added there goes to.
func (d *devices) DeviceOf(j *Job) (reduce.Device, *staging.Queue, error) {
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
	c, err := d.queuesFor(dev)
	if err != nil {
		return nil, nil, err
	}
	return dev, c.intranode, nil
}

// asReduceDevice is what a device of memory can do.
func asReduceDevice(on mem.Device) (reduce.Device, error) {
	dev, ok := on.(reduce.Device)
	if !ok {
		return nil, fmt.Errorf("%w: %v cannot copy its memory", transport.ErrNotSupported, on)
	}
	return dev, nil
}

func (d *devices) queuesFor(dev reduce.Device) (c *deviceQueues, err error) {
	if c = d.queues[dev]; c != nil {
		return c, nil
	}
	c = &deviceQueues{}
	if c.out, err = staging.NewQueue(dev, d.r.tracer, trace.Copying, false); err != nil {
		return nil, err
	}
	if c.in, err = staging.NewQueue(dev, d.r.tracer, trace.Copying, true); err != nil {
		return nil, errors.Join(err, c.stop())
	}
	if c.intranode, err = staging.NewQueue(dev, nil, trace.Copying, false); err != nil {
		return nil, errors.Join(err, c.stop())
	}
	d.queues[dev] = c
	return c, nil
}

// run runs a job whose buffers are on a device when they may be used.
func (d *devices) run(ctx context.Context, j *Job) error {
	if err := d.waitEvent(ctx, j); err != nil {
		return err
	}
	if s := j.Eager; s != nil && (d.r.eager != nil && d.r.eager.accepts(j) || j.Program.UsesSharedMemory() && !j.Program.Mixed() && j.MaxSourceLen <= intranode.EagerBufferSize) {
		return d.runOnHost(ctx, j)
	}
	return d.r.run(ctx, j)
}

// waitEvent waits until j's buffers may be used.
func (d *devices) waitEvent(ctx context.Context, j *Job) error {
	if j.WaitEvent == nil {
		return nil
	}
	d.r.control.SetWaitingFor(j.Rank()) // for work of its program's
	defer d.r.control.SetWaitingFor(-1)
	dev, _, err := d.DeviceOf(j)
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

// runOnHost runs a job on a copy of its buffers in host memory. One that is there already runs as it is.
func (d *devices) runOnHost(ctx context.Context, j *Job) error {
	if !j.OnDevice {
		return d.r.run(ctx, j)
	}
	dev, _, err := d.DeviceOf(j)
	if err != nil {
		return err
	}
	c, err := d.queuesFor(dev)
	if err != nil {
		return err
	}
	k, err := d.r.staging.Stage(j, dev)
	if err == nil {
		err = staging.CopyIn(c.out, j, k)
	}
	if err == nil {
		err = c.out.Sync(ctx, &d.r.control)
	}
	if err == nil {
		err = d.r.run(ctx, k)
	}
	if err == nil {
		d.pending = c.in
		err = staging.CopyOut(c.in, j, k)
	}
	return d.finish(ctx, j, err)
}

// finish waits for the last steps of a job, if somebody has to. A meter waits, to see their end.
func (d *devices) finish(ctx context.Context, j *Job, err error) error {
	if err != nil || j.DoneEvent != nil && d.r.tracer == nil && !d.r.node.OnDevices() { // else others read the result next
		d.reported = err != nil
		return err
	}
	return d.sync(ctx)
}

// sync waits for what the last job has left to a device.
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

// recordDone has the event come to pass that j's caller waits for.
func (d *devices) recordDone(j *Job) error {
	_, q, err := d.DeviceOf(j)
	if d.pending != nil {
		q = d.pending
	}
	if err != nil {
		return err
	}
	return q.Record(j.DoneEvent)
}

// runFlowAtSite runs a flow near its job's device or, where that cannot be, on the host.
func (d *devices) runFlowAtSite(ctx context.Context, j *Job, p *program.Program, f *program.Flow) error {
	dev, _, err := d.DeviceOf(j)
	if err != nil {
		return err
	}
	if j.Source.OnDeviceOrNil() && j.Result.OnDeviceOrNil() && deviceCanReduce(j) {
		if s := d.deviceExecutor(dev); s != nil {
			err := d.r.loop.runAt(ctx, j, p, f, s)
			if errors.Is(err, errNoDeviceMemory) {
				d.logFallback(s, err)
			} else {
				if err == nil { // others are to see what the network has written to the caller's buffers
					d.pending = s.work
					err = s.work.Flush(staging.NoID)
				}
				return d.finish(ctx, j, err)
			}
		}
	}
	switch {
	case d.r.node.OnDevices(): // which was prepared
		return fmt.Errorf("pipeline: %v cannot run the program on its memory", dev)
	case j.Wire != nil: // which the host's processor converts
		return d.runOnHost(ctx, j)
	}
	s, err := d.hostExecutor(dev)
	if err != nil {
		return err
	}
	d.pending = s.in
	return d.finish(ctx, j, d.r.loop.runAt(ctx, j, p, f, s))
}

// deviceCanReduce says that devices can do what j does to elements.
func deviceCanReduce(j *Job) bool {
	if j.Wire != nil && j.Wire.To == reduce.Int128 {
		return false
	}
	return j.Reducer == nil || slices.Contains(reduce.Ops(), j.Reducer.Op().Base())
}

// logFallback says once that messages do, because of err.
func (d *devices) logFallback(s *executor, err error) {
	if !s.loggedFallback {
		s.loggedFallback = true
		d.r.cfg.Logger.Info("messages from and to a device pass through the host", "device", s.device, "because", err)
	}
}

// deviceExecutor is the site of flows on a device, made at first; nil where they run on the host.
func (d *devices) deviceExecutor(dev reduce.Device) (s *executor) {
	if d.r.cfg.GPUPath == GPUDirectRDMA && d.r.tr.Caps().Supports(mem.OnDevice) {
		s = d.executorFor(executorKey{dev, GPUDirectRDMA})
	}
	if s == nil && (d.r.cfg.GPUPath == HostStaging || d.r.cfg.GPUPath == GPUDirectRDMA && d.r.node.OnDevices()) {
		s = d.executorFor(executorKey{dev, HostStaging})
	}
	return s
}

func (d *devices) executorFor(k executorKey) *executor {
	s, tried := d.executors[k]
	if tried {
		return s
	}
	gpuDirect := k.path == GPUDirectRDMA
	s = &executor{device: k.device, bounces: map[*channel]*staging.Slots{}, capacity: d.r.host.capacity}
	s.slots.Alloc = staging.DeviceAllocator(d.r.tr, k.device, gpuDirect)
	if s.allocBounce = s.slots.Alloc; !gpuDirect {
		s.allocBounce = staging.PinnedAllocator(staging.PoolAllocator(d.r.tr, d.r.pool), k.device)
	}
	err := s.openQueues(k.device, d.r.tracer)
	if err == nil && gpuDirect { // which the transport may still refuse
		err = s.slots.Reset(d.r.cfg.SubChunk, 1)
	}
	if err != nil {
		d.logFallback(s, err)
		_ = s.close() // it is of no more use
		s = nil
	}
	d.executors[k] = s
	return s
}

// hostExecutor is the site of flows on the host whose buffers are on a device.
func (d *devices) hostExecutor(dev reduce.Device) (*executor, error) {
	k := executorKey{dev, HostReduction}
	if s := d.executors[k]; s != nil {
		return s, nil
	}
	c, err := d.queuesFor(dev)
	if err != nil {
		return nil, err
	}
	s := newHostExecutor(d.r.tr, d.r.pool, d.r.tracer)
	s.hostReduction, s.capacity, s.out, s.in, s.bounces = true, maxStagingBytes, c.out, c.in, d.r.host.bounces
	s.slots.Alloc = staging.PinnedAllocator(staging.HeapAllocator(d.r.tr), dev)
	s.queues = []*staging.Queue{s.work, s.in, s.out}
	d.executors[k] = s
	return s, nil
}

// Prepare makes all that j's messages need to run on the device's memory.
func (d *devices) Prepare(j *Job, dev reduce.Device) error {
	if !deviceCanReduce(j) {
		return errors.ErrUnsupported
	}
	p := j.Program
	if j.Pull != nil {
		p = j.Pull
	}
	for i := range p.Parts {
		f := p.Parts[i].Flow
		if f == nil {
			continue
		}
		s := d.deviceExecutor(dev)
		if s == nil && d.r.cfg.GPUPath == GPUDirectRDMA {
			s = d.executorFor(executorKey{dev, HostStaging})
		}
		if s == nil {
			return errors.ErrUnsupported
		}
		if err := d.r.loop.prepare(j, p, f, s); err != nil {
			return err
		}
	}
	return nil
}

// drain ends what is posted, and keeps an error that nobody has seen.
func (d *devices) drain() {
	for d.pending != nil && d.pending.Busy() && d.asyncErr == nil && !d.reported {
		_, d.asyncErr = d.pending.Poll(nil)
		runtime.Gosched()
	}
	for _, s := range d.executors {
		if s != nil {
			_ = s.stop() // the transport has closed, and reported why
		}
	}
	for _, c := range d.queues {
		_ = c.stop()
	}
}

func (d *devices) close() error {
	errs := []error{d.asyncErr}
	for _, s := range d.executors {
		if s != nil {
			errs = append(errs, s.close())
		}
	}
	for _, c := range d.queues {
		errs = append(errs, c.stop())
	}
	return errors.Join(errs...)
}
