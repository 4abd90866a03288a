package allreduce

import (
	"cmp"
	"errors"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/engine/accel"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// usesDevice reports whether r has a GPU buffer or event. It ignores the members of a batch.
func (r *Request) usesDevice() bool {
	return r.Dst.Device() != nil || r.Src.Device() != nil || r.WaitEvent != nil || r.DoneEvent != nil
}

// involvesDevice is like usesDevice, but includes the members of a batch.
func (r *Request) involvesDevice() bool {
	for i := range r.batch {
		if r.batch[i].usesDevice() {
			return true
		}
	}
	return r.usesDevice()
}

// admitToDevice begins a call on GPU memory. It checks that the buffers of r are allocated, and makes each operation
// without a wait event wait for the default stream. r must be a copy, because that event belongs to a single run.
//
// This happens when the program makes the call, and not when the operation gets its turn. A started operation would
// otherwise also wait for the kernels that the program has enqueued in order to overlap them with it.
func (g *Group) admitToDevice(r *Request) error {
	switch r.kind {
	case batchRequest:
		r.batch = slices.Clone(r.batch)
		for i := range r.batch {
			if err := r.batch[i].followDefaultStream(); err != nil {
				return err
			}
		}
		return nil

	case collectiveRequest:
		if err := g.validateRequest(r); err != nil { // clears a buffer that this rank ignores
			return err
		}
	}
	return r.followDefaultStream()
}

// followDefaultStream implements admitToDevice for a single operation. If the GPU has failed, it leaves the error to the
// run, which aborts the group.
func (r *Request) followDefaultStream() error {
	var device reduce.Device
	for _, buffer := range [...]mem.Memory{r.Dst, r.Src} {
		holder, ok := buffer.Device().(reduce.Device)
		if !ok || buffer.Len() == 0 {
			continue
		}

		// A kernel that accessed the buffer would destroy the program's CUDA context.
		if _, err := holder.AllocationID(buffer); errors.Is(err, accel.ErrNotAllocated) {
			return errs.Invalidf("%s: buffer at %#x: %w", r.name(), buffer.Address(), err)
		}
		device = holder
	}

	switch {
	case device == nil:
		return nil
	case r.WaitEvent == nil:
		r.WaitEvent = accel.EarlierWork(device) // an event that reports a capture too
		return r.checkEvents(device)
	case accel.IsThreadCapturing(device):
		return errs.Invalidf("%s: %w", r.name(), accel.ErrCaptured)
	}
	return nil
}

// checkDevices validates the events of r and the devices of its buffers, which are nil for host memory.
func (r *Request) checkDevices(dst, src mem.Device) error {
	if dst != nil && src != nil && dst != src {
		return errs.Invalidf("%s: Dst is on %v and Src is on %v; use buffers of one device", r.name(), dst, src)
	}
	return r.checkEvents(cmp.Or(dst, src))
}

// checkEvents returns an error unless the events of r can be used with buffers on device, which is nil
// for host memory.
func (r *Request) checkEvents(device mem.Device) error {
	for _, event := range [...]reduce.Event{r.WaitEvent, r.DoneEvent} {
		if event == nil {
			continue
		}

		gpu, ok := device.(reduce.Device)
		if !ok {
			return errs.Invalidf("%s: WaitEvent and DoneEvent require a buffer in GPU memory", r.name())
		}
		// The state of the event does not matter yet, only whether this device can query it.
		if _, err := gpu.QueryEvent(event); errors.Is(err, errors.ErrUnsupported) || errors.Is(err, accel.ErrCaptured) {
			return errs.Invalidf("%s: %w", r.name(), err)
		}
	}
	return nil
}
