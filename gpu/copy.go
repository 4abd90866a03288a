package gpu

import (
	"errors"
	"runtime"

	"github.com/ringo-ccl/ringo/internal/engine/accel"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Upload copies src to a, which must have the same length. It first waits for the work on the default stream. When it
// returns, the elements are visible on every stream.
func (a Array[T]) Upload(src []T) error { return a.copy("Upload", src, a.memory, mem.Of(src)) }

// Download copies a to dst, which must have the same length. It first waits for the work on the default stream.
func (a Array[T]) Download(dst []T) error { return a.copy("Download", dst, mem.Of(dst), a.memory) }

// copy copies src to dst, which are the memory of a and of values in either order.
func (a Array[T]) copy(method string, values []T, dst, src mem.Memory) error {
	if len(values) != a.Len() {
		return invalidf("%s: the slice has %d elements, want %d; use Array.Slice to copy a part", method, len(values), a.Len())
	}
	if len(values) == 0 {
		return nil
	}

	device := a.memory.Device().(reduce.Device)
	if _, err := device.AllocationID(a.memory); err != nil {
		return deviceError(method, err)
	}
	if err := accel.AwaitEarlierWork(device); err != nil {
		return deviceError(method, err)
	}

	stream, err := device.NewStream()
	if err != nil {
		return err
	}
	defer runtime.KeepAlive(values) // the garbage collector does not know of the asynchronous copy
	return errors.Join(stream.Copy(dst, src), reduce.Synchronize(stream), stream.Close())
}
