package reducetest

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/engine/hoststream"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Device is a fake GPU. Host access to its memory faults, new memory is poisoned, and each stream
// runs its work asynchronously on its own goroutine.
type Device struct {
	// FailAfter, if positive, is the number of operations that succeed before all later ones fail.
	FailAfter int64
	// NoExport makes Export and ExportDMABuf fail.
	NoExport bool
	// OutOfMemory makes Alloc fail.
	OutOfMemory bool
	// DelayPolls is the number of initial calls to each stream's Completed that report no progress.
	DelayPolls int
	// BlockUploads, if not nil, blocks copies from the host until it is closed.
	BlockUploads chan struct{}

	// Reductions counts the reductions except for Or, which the peer-access test uses.
	Reductions atomic.Int64
	// HostTransferBytes counts the bytes copied between the host and the device.
	HostTransferBytes atomic.Int64

	name        string
	allocations []*allocation // guarded by allocationsMu
	open        atomic.Int64  // open streams, imports and host registrations
	started     atomic.Int64  // operations that the streams have started, for FailAfter
	lost        atomic.Bool
}

var (
	_ reduce.Device            = (*Device)(nil)
	_ extension.DMABufExporter = (*Device)(nil)
)

// Fail makes all pending and future operations fail with ErrLost.
func (d *Device) Fail() { d.lost.Store(true) }

// ErrLost is the error injected by Device.FailAfter and Device.Fail.
var ErrLost = errors.New("the device is lost")

// allocation is a file that is mapped twice: inaccessibly at the address that callers see
// (protected), and read-write for the fake device (data).
type allocation struct {
	protected, data []byte
	fd              int
	id              atomic.Uint64
	imports         int // guarded by allocationsMu
}

// newAllocation returns size bytes of poisoned memory.
func newAllocation(size int) (*allocation, error) {
	fd, err := unix.MemfdCreate("device", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	if err := unix.Ftruncate(fd, int64(size)); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}

	a := &allocation{fd: fd}
	a.id.Store(lastID.Add(1))
	a.protected, err = unix.Mmap(fd, 0, size, unix.PROT_NONE, unix.MAP_SHARED)
	if err != nil {
		return nil, err
	}
	a.data, err = unix.Mmap(fd, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_POPULATE)
	if err != nil {
		return nil, err
	}

	for off := 0; off < size; off += len(poison) {
		copy(a.data[off:], poison)
	}
	return a, nil
}

// address returns the device address of a.
func (a *allocation) address() uintptr { return mem.Bytes(a.protected).Address() }

func (a *allocation) unmap() error {
	return errors.Join(unix.Munmap(a.protected), unix.Munmap(a.data), unix.Close(a.fd))
}

// poison is the initial content of device memory.
var poison = bytes.Repeat([]byte{0xa5}, 1<<16)

// Allocations are global because all devices can address each other's memory.
var (
	allocations   []*allocation
	allocationsMu sync.Mutex
	lastID        atomic.Uint64
)

// NewDevice returns a fake device with the given name.
func NewDevice(name string) *Device { return &Device{name: name} }

// String returns the device's name.
func (d *Device) String() string { return d.name }

// Alloc returns n bytes of device memory, valid until Free or Close.
func (d *Device) Alloc(n int) (mem.Memory, error) {
	if d.OutOfMemory {
		return mem.Memory{}, fmt.Errorf("%v: out of memory", d)
	}
	a, err := newAllocation(max(n, 1)) // a mapping cannot be empty
	if err != nil {
		return mem.Memory{}, err
	}

	allocationsMu.Lock()
	defer allocationsMu.Unlock()
	allocations = append(allocations, a)
	d.allocations = append(d.allocations, a)
	return mem.At(d, a.address(), n), nil
}

// Free releases memory from Alloc. It fails while the memory is imported.
func (d *Device) Free(m mem.Memory) error {
	if m.Len() == 0 {
		return nil // released by Close
	}

	allocationsMu.Lock()
	defer allocationsMu.Unlock()
	i := slices.IndexFunc(d.allocations, func(a *allocation) bool { return a.address() == m.Address() })
	if i < 0 {
		return fmt.Errorf("%v: free: memory was not allocated by this device", d)
	}
	a := d.allocations[i]
	if a.imports > 0 {
		return fmt.Errorf("%v: free: memory is still imported by another rank", d)
	}

	d.allocations = slices.Delete(d.allocations, i, i+1)
	allocations = slices.DeleteFunc(allocations, func(other *allocation) bool { return other == a })
	return a.unmap()
}

// AllocationID returns the ID of the allocation that contains the start of m.
func (d *Device) AllocationID(m mem.Memory) (uint64, error) {
	a, _ := find(m)
	if a == nil {
		return 0, fmt.Errorf("%v: memory is not allocated", d)
	}
	return a.id.Load(), nil
}

// Reallocate emulates freeing m and allocating other memory at the same address.
func (d *Device) Reallocate(m mem.Memory) {
	a, _ := find(m)
	a.id.Store(lastID.Add(1))
}

// QueryEvent reports whether e, a chan struct{}, is closed.
func (d *Device) QueryEvent(e reduce.Event) (bool, error) {
	c, ok := e.(chan struct{})
	if !ok {
		return false, fmt.Errorf("%v: event of type %T: %w", d, e, errors.ErrUnsupported)
	}
	select {
	case <-c:
		return true, nil
	default:
		return false, nil
	}
}

// handleSize is the length of a handle: an address and a length of 8 bytes each.
const handleSize = 16

// Export returns a handle that holds the address and length of m.
func (d *Device) Export(m mem.Memory) ([]byte, error) {
	if d.NoExport {
		return nil, errors.ErrUnsupported
	}
	handle := make([]byte, handleSize)
	binary.LittleEndian.PutUint64(handle, uint64(m.Address()))
	binary.LittleEndian.PutUint64(handle[8:], uint64(m.Len()))
	return handle, nil
}

// Import returns the memory identified by a handle from Export.
func (d *Device) Import(handle []byte) (mem.Memory, func() error, error) {
	if len(handle) != handleSize {
		return mem.Memory{}, nil, errors.ErrUnsupported
	}
	address := uintptr(binary.LittleEndian.Uint64(handle))
	length := int(binary.LittleEndian.Uint64(handle[8:]))
	m := mem.At(d, address, length)
	a, _ := find(m)
	if a == nil {
		return mem.Memory{}, nil, errors.ErrUnsupported
	}

	d.addImports(a, 1)
	release := func() error {
		d.addImports(a, -1)
		return nil
	}
	return m, release, nil
}

// addImports changes the number of times that d has imported a by delta.
func (d *Device) addImports(a *allocation, delta int) {
	allocationsMu.Lock()
	defer allocationsMu.Unlock()
	a.imports += delta
	d.open.Add(int64(delta))
}

// Host returns the contents of m, which a test may read and write while no work is pending. It
// panics if m has been freed, which detects use after free by a stream.
func (d *Device) Host(m mem.Memory) []byte {
	if m.Kind() != mem.OnDevice {
		return m.Bytes()
	}
	if a, off := find(m); a != nil {
		return a.data[off:][:m.Len():m.Len()]
	}
	if m.Len() > 0 {
		//nolint:forbidigo // use after free must fail the test
		panic(fmt.Sprintf("%v: use of %d bytes that are not allocated", d, m.Len()))
	}
	return nil
}

// find returns the allocation that contains the start of m, and m's offset in it. It returns nil if
// there is none.
func find(m mem.Memory) (a *allocation, off int) {
	allocationsMu.Lock()
	defer allocationsMu.Unlock()
	for _, a := range allocations {
		start := a.address()
		end := start + uintptr(len(a.protected))
		if start <= m.Address() && m.Address() < end {
			return a, int(m.Address() - start)
		}
	}
	return nil, 0
}

// ExportDMABuf returns the memfd that backs m in place of a real DMA-BUF.
func (d *Device) ExportDMABuf(m mem.Memory) (fd, off int, err error) {
	a, off := find(m)
	if a == nil || d.NoExport {
		return 0, 0, errors.ErrUnsupported
	}
	fd, err = unix.FcntlInt(uintptr(a.fd), unix.F_DUPFD_CLOEXEC, 0)
	return fd, off, err
}

// Close frees all memory. It returns an error if a stream, import or host registration was leaked.
func (d *Device) Close() error {
	var errs []error
	for _, a := range slices.Clone(d.allocations) {
		errs = append(errs, d.Free(mem.Bytes(a.protected)))
	}
	if n := d.open.Load(); n != 0 {
		errs = append(errs, fmt.Errorf("%d streams, imports or host registrations of %s were leaked", n, d.name))
	}
	return errors.Join(errs...)
}

// registered holds the addresses of registered host memory.
var registered sync.Map

// RegisterHost records a registration. Like the CUDA driver, it rejects duplicates.
func (d *Device) RegisterHost(m mem.Memory) (func() error, error) {
	_, duplicate := registered.LoadOrStore(m.Address(), d)
	if duplicate {
		return nil, fmt.Errorf("%v: host memory is already registered", d)
	}

	d.open.Add(1)
	unregister := func() error {
		d.open.Add(-1)
		registered.Delete(m.Address())
		return nil
	}
	return unregister, nil
}

// NewStream returns a stream that runs its work on a new goroutine.
func (d *Device) NewStream() (reduce.Stream, error) {
	d.open.Add(1)
	s := &stream{
		d:     d,
		tasks: make(chan func() error, 1<<16), // large, so that enqueuing does not block
		done:  make(chan struct{}),
	}
	go s.run()
	return s, nil
}

// stream implements reduce.Stream. Its methods enqueue tasks, which run executes in order.
type stream struct {
	d     *Device
	tasks chan func() error
	done  chan struct{}     // closed when run returns
	host  hoststream.Stream // used only by tasks

	// Used only by the stream's owner.
	marks uint64 // calls to Mark
	polls int    // calls to Completed, for Device.DelayPolls

	// Written by run and read by Completed.
	completed atomic.Uint64         // the last marker reached
	failed    atomic.Pointer[error] // the first error; all later tasks are skipped
}

func (s *stream) run() {
	defer close(s.done)
	for task := range s.tasks {
		// A random delay exposes callers that do not wait for their work.
		for range rand.IntN(20) {
			runtime.Gosched()
		}

		if s.failed.Load() != nil {
			continue
		}
		if err := task(); err != nil {
			s.failed.Store(&err)
		}
	}
}

// post enqueues an operation. It always returns nil: as on a GPU, a failure is reported later, by
// Completed.
func (s *stream) post(name string, operation func()) error {
	s.tasks <- func() error {
		started := s.d.started.Add(1)
		overLimit := s.d.FailAfter > 0 && started > s.d.FailAfter
		if overLimit || s.d.lost.Load() {
			return fmt.Errorf("%v: %s: %w", s.d, name, ErrLost)
		}
		operation()
		return nil
	}
	return nil
}

func (s *stream) Copy(dst, src mem.Memory) error {
	if dst.Len() != src.Len() {
		return fmt.Errorf("%v: copy: src has %d bytes, dst has %d", s.d, src.Len(), dst.Len())
	}
	if dst.Kind() != src.Kind() {
		s.d.HostTransferBytes.Add(int64(dst.Len()))
	}

	return s.post("copy", func() {
		if s.d.BlockUploads != nil && src.Kind() != mem.OnDevice {
			<-s.d.BlockUploads
		}
		copy(s.d.Host(dst), s.d.Host(src))
	})
}

func (s *stream) Reduce(r *reduce.Reducer, dst mem.Memory, ranks int, xs ...mem.Memory) error {
	return s.postReduction(r, dst, xs, func(r *reduce.Reducer, dst mem.Memory, xs []mem.Memory) {
		_ = s.host.Reduce(r, dst, ranks, xs...) // cannot fail
	})
}

func (s *stream) ReduceScaled(r *reduce.Reducer, dst reduce.Operand, ranks int, xs ...reduce.Operand) error {
	xs = slices.Clone(xs)
	buffers := make([]mem.Memory, len(xs))
	for i, x := range xs {
		if x.Memory.Address() == dst.Memory.Address() && x.Type != dst.Type {
			return fmt.Errorf("%v: reduce: the result of type %v overwrites an input of type %v", s.d, dst.Type, x.Type)
		}
		buffers[i] = x.Memory
	}

	return s.postReduction(r, dst.Memory, buffers, func(r *reduce.Reducer, result mem.Memory, inputs []mem.Memory) {
		dst.Memory = result
		for i := range xs {
			xs[i].Memory = inputs[i]
		}
		_ = s.host.ReduceScaled(r, dst, ranks, xs...) // cannot fail
	})
}

func (s *stream) Flush(reduce.Scope) error { return nil }

// A kernel reduces the host views of device buffers.
type kernel func(r *reduce.Reducer, dst mem.Memory, xs []mem.Memory)

// postReduction creates its own Reducer because the caller may reuse reducer before the task runs.
func (s *stream) postReduction(reducer *reduce.Reducer, dst mem.Memory, xs []mem.Memory, run kernel) error {
	onHost := func(m mem.Memory) bool { return m.Len() > 0 && m.Kind() != mem.OnDevice }
	if onHost(dst) || slices.ContainsFunc(xs, onHost) {
		return fmt.Errorf("%v: reduce: an operand is in host memory", s.d)
	}
	builtin := slices.Contains(reduce.Ops(), reducer.Op().Base())
	if !builtin || len(xs) > reduce.MaxOperands {
		return fmt.Errorf("%v: cannot run %v with %d operands: %w", s.d, reducer, len(xs), errors.ErrUnsupported)
	}

	own, err := reducer.Op().Reducer(reducer.Type())
	if err != nil {
		return err
	}
	if reducer.Op() != reduce.Or {
		s.d.Reductions.Add(1)
	}

	xs = slices.Clone(xs)
	return s.post("reduce", func() {
		for i, x := range xs {
			xs[i] = mem.Bytes(s.d.Host(x))
		}
		run(own, mem.Bytes(s.d.Host(dst)), xs)
	})
}

func (s *stream) Convert(dst mem.Memory, to reduce.Type, src mem.Memory, from reduce.Type, factor float64) error {
	return s.post("convert", func() { reduce.Convert(s.d.Host(dst), to, s.d.Host(src), from, factor) })
}

func (s *stream) Mark() (uint64, error) {
	s.marks++
	marker := s.marks
	// A marker is not an operation, so it does not count toward Device.FailAfter.
	s.tasks <- func() error {
		s.completed.Store(marker)
		return nil
	}
	return marker, nil
}

// Record enqueues closing e, a chan struct{}.
func (s *stream) Record(e reduce.Event) error {
	c, ok := e.(chan struct{})
	if !ok {
		return fmt.Errorf("%v: event of type %T: %w", s.d, e, errors.ErrUnsupported)
	}
	return s.post("record", func() { close(c) })
}

func (s *stream) Completed() (uint64, error) {
	if err := s.failed.Load(); err != nil {
		return s.completed.Load(), *err
	}

	reached := s.completed.Load()
	s.polls++
	if s.polls <= s.d.DelayPolls {
		return 0, nil
	}
	return reached, nil
}

func (s *stream) Close() error {
	close(s.tasks)
	<-s.done
	s.d.open.Add(-1)
	return nil
}
