package ddp

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// A DeviceReducer is a [Reducer] for gradients of type T in the memory of a device, such as a GPU. It
// scales and packs them there and passes its buckets to the collectives as device memory; see
// docs/guides/cuda.md for the paths that they take. Other ranks may use a Reducer with the same type and sizes.
//
// Accumulate and Ready first wait for the work on CUDA's default stream and on other blocking streams. A gradient
// that a non-blocking stream computes must be complete when it is passed. It may be overwritten when the call
// returns. To overlap communication with the backward pass, enqueue that pass on a non-blocking stream with an
// event after each gradient, and then wait for each event before calling Ready. Each call waits for the device,
// so pass adjacent small gradients as one. The means are complete and visible on every stream when Run or Wait
// returns.
//
// The calls cannot be captured in a CUDA graph. A call during a capture is a misuse: this rank leaves the job, and Run
// or Wait returns allreduce.ErrInvalid.
//
// It holds as many copies of the gradients as a Reducer, and one more of the largest gradient if the program
// uses Accumulate. An error of the device makes this rank leave the job. It is not safe for concurrent use.
type DeviceReducer[T Float] struct{ reducer }

// NewDeviceReducer is like [NewReducer], for gradients on device. Close the reducer before the device.
func NewDeviceReducer[T Float](ctx context.Context, job *Job, device reduce.Device, sizes []int) (*DeviceReducer[T], error) {
	if device == nil {
		return nil, invalidf("NewDeviceReducer: device is nil; use NewReducer for host memory")
	}
	element := reduce.TypeOf[T]()
	space, err := newDeviceSpace(device, element)
	if err != nil {
		return nil, job.fail(fmt.Errorf("NewDeviceReducer: %w", err))
	}

	r := &DeviceReducer[T]{reducer{job: job, space: space, element: element}}
	if err := r.init(ctx, "NewDeviceReducer", sizes); err != nil {
		return nil, err
	}
	return r, nil
}

// Accumulate is like [Reducer.Accumulate]. The gradient of an unused parameter is the zero mem.Memory.
func (r *DeviceReducer[T]) Accumulate(samples int, gradients []mem.Memory) {
	if !r.beginAccumulating(samples, len(gradients)) {
		return
	}
	for i, g := range gradients {
		r.accumulate(i, gradient{Memory: g, unused: g.Len() == 0}, samples)
	}
}

// Ready is like [Reducer.Ready]. The gradient of an unused parameter is the zero mem.Memory.
func (r *DeviceReducer[T]) Ready(i int, g mem.Memory) {
	r.ready(i, gradient{Memory: g, unused: g.Len() == 0})
}

// Mean returns the mean of gradient i after a successful step. The caller may modify it. If a non-blocking
// stream uses it, that work must have finished before the next Accumulate, Begin, Run or Close.
func (r *DeviceReducer[T]) Mean(i int) mem.Memory {
	return r.means().part(r.entries[i].span).Memory
}
