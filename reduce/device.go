package reduce

import (
	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/mem"
)

// Device is an accelerator, such as a GPU, that can copy and reduce data in its own memory. Package
// cuda provides an implementation.
type Device interface {
	mem.Device
	// NewStream creates a work queue on the device. The caller must close it.
	NewStream() (Stream, error)
	// Alloc returns n bytes of uninitialized device memory.
	Alloc(n int) (mem.Memory, error)
	// Free releases m, which must be exactly as returned by Alloc.
	Free(m mem.Memory) error
	// AllocationID identifies the allocation that contains the start of m. IDs are not reused, even
	// if addresses are. It returns an error if there is no such allocation.
	AllocationID(m mem.Memory) (uint64, error)
	// QueryEvent reports whether e has completed. It does not block.
	QueryEvent(e Event) (bool, error)
	// Export returns a handle of at most MaxHandleSize bytes that another rank on the same host can
	// pass to Import. It returns an error if m cannot be shared.
	Export(m mem.Memory) (handle []byte, err error)
	// Import maps memory exported by another rank on the same host, or returns an error if this
	// device cannot access it. The caller must call release before the owner frees the memory.
	Import(handle []byte) (m mem.Memory, release func() error, err error)
	// RegisterHost page-locks host memory until unregister is called. Stream.Copy is slow on
	// unregistered host memory.
	RegisterHost(m mem.Memory) (unregister func() error, err error)
}

// MaxOperands is the maximum number of inputs to Stream.Reduce.
const MaxOperands = 64

// Event marks the completion of work on a device. The Device implementation defines the concrete
// type, such as cuda.Event.
type Event any

// MaxHandleSize is the maximum length in bytes of a handle from Device.Export.
const MaxHandleSize = 128

// An Operand is an input or the output of [Stream.ReduceScaled].
type Operand struct {
	Memory mem.Memory
	Type   Type    // of the elements
	Factor float64 // multiplies an input; ignored for the output
}

// A Scope says who must see the data that a NIC has written to the memory of a device.
type Scope uint8

const (
	// ThisDevice is the scope of the kernels and copies of the device that has the memory.
	ThisDevice Scope = iota + 1
	// AllDevices also includes other GPUs and other NICs.
	AllDevices
)

// Stream is a work queue on a device. Enqueued operations run asynchronously and in order. A Stream
// may hold operations back until the next Mark, Record or Close, in order to start several with one
// call. It is not safe for concurrent use. Errors name the device and the failed call. After a device
// error, the Stream can only be closed.
//
// Flush, a copy of pageable host memory and a reduction that the device leaves to the host may block the caller.
type Stream interface {
	// Copy enqueues a copy from src to dst, which must have the same length. Each may be memory of
	// this device, imported memory or host memory.
	Copy(dst, src mem.Memory) error
	// Reduce enqueues the equivalent of r.Reduce on at most MaxOperands inputs that the device can
	// address. It does not retain r or xs. A device returns errors.ErrUnsupported for user-defined
	// operators and for types that it does not implement.
	Reduce(r *Reducer, dst mem.Memory, ranks int, xs ...mem.Memory) error
	// ReduceScaled is like Reduce, but multiplies each input by its factor and converts it to the type of r, and
	// converts the result to the type of dst, as Convert does.
	//
	// Only two types may be involved: a floating-point or complex type t, and an accumulator type of t. r must
	// be a Narrow reducer of the accumulator type, and each operand must have one of the two types. dst must not
	// overlap an input, except that they may be identical if their types are equal.
	ReduceScaled(r *Reducer, dst Operand, ranks int, xs ...Operand) error
	// Convert enqueues the equivalent of the function Convert, on memory that the device can
	// address.
	Convert(dst mem.Memory, to Type, src mem.Memory, from Type, factor float64) error
	// Flush makes the data that completed RDMA receives have written to the device's memory visible in scope s.
	// Later operations of this stream see the data. Other readers in the scope see it once a marker that was
	// enqueued after Flush has completed. Without Flush, any of them may still read the earlier contents.
	Flush(s Scope) error
	// Mark enqueues a marker and returns its sequence number, starting at 1.
	Mark() (uint64, error)
	// Completed returns the number of the last marker that the device has reached, or 0. It does
	// not block.
	Completed() (uint64, error)
	// Record makes e complete when all work enqueued so far has finished. Other streams may wait on
	// e as soon as Record returns.
	Record(e Event) error
	// Close waits for the enqueued work and destroys the stream.
	Close() error
}

// Synchronize polls until all work enqueued on s has finished or s has failed.
func Synchronize(s Stream) error {
	last, err := s.Mark()
	if err != nil {
		return err
	}

	var pacer spinwait.Pacer
	for {
		reached, err := s.Completed()
		if reached >= last || err != nil {
			return err
		}
		pacer.Pause()
	}
}
