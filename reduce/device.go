package reduce

import (
	"runtime"

	"github.com/ringo-ccl/ringo/mem"
)

// Device is a mem.Device that moves and combines bytes by itself.
type Device interface {
	mem.Device
	// NewStream opens a queue of work on the device. The caller closes it.
	NewStream() (Stream, error)
	// Alloc returns n bytes of the device's memory, which hold anything. The caller gives
	// them back with Free, as they are.
	Alloc(n int) (mem.Memory, error)
	Free(m mem.Memory) error
	// QueryEvent says whether e has come to pass. It does not wait.
	QueryEvent(e Event) (bool, error)
	// Export names memory for Import, in at most MaxExport bytes.
	Export(m mem.Memory) (name []byte, err error)
	// Import lets the device address memory that another rank of the machine has exported,
	// until done is called; that must be before the owner frees it.
	// Both answer an error where there is no way.
	Import(name []byte) (m mem.Memory, done func() error, err error)
	// RegisterHost prepares host memory for Stream.Copy, which is slow on any other, and returns
	// what ends that.
	RegisterHost(m mem.Memory) (unlock func() error, err error)
}

// MaxOperands is how many contributions a Stream folds at once.
const MaxOperands = 64

// Event is something on a device that comes to pass, such as the end of a program's own
// work. The package that makes the Device says what it takes.
type Event any

// MaxHandleSize is the length in bytes of the longest name of exported memory.
const MaxHandleSize = 128

// Stream is a queue of work on a device. What is posted runs in the background, in order.
// One goroutine at a time uses a Stream. Errors name the device and the call that failed;
// after one the Stream is of no more use.
type Stream interface {
	// Copy posts the copy of src to dst, which have the same length. Each is memory of the device,
	// of one that it can address, or of the host, where Device.Lock makes it fast.
	Copy(dst, src mem.Memory) error
	// Reduce posts f.Into on memory that the device can address, for at most MaxOperands xs. f is the caller's again when Fold returns.
	// It answers errors.ErrUnsupported for operations that are Go functions, and for types that the device lacks.
	Reduce(f *Reducer, dst mem.Memory, ranks int, xs ...mem.Memory) error
	// Convert posts the function Convert, likewise.
	Convert(dst mem.Memory, to Type, src mem.Memory, from Type, factor float64) error
	// Mark ends what was posted so far and returns its number: 1, then 2, and so on.
	Mark() (uint64, error)
	// Completed is the latest mark up to which all is done. It does not wait.
	Completed() (uint64, error)
	// Record makes e an event that comes to pass when all is done that was posted so far.
	// Waiting for e means that as soon as Record has returned.
	Record(e Event) error
	// Close waits for what was posted and gives the queue back.
	Close() error
}

// Synchronize returns when all that was posted to s is done, or with the error that ended it. It
// is for those who have nothing else to do meanwhile.
func Synchronize(s Stream) error {
	last, err := s.Mark()
	for reached := uint64(0); err == nil && reached < last; runtime.Gosched() {
		reached, err = s.Completed()
	}
	return err
}
