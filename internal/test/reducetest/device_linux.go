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
	// HostTransferBytes counts the bytes copied between the host and the device.
	Reductions, HostTransferBytes atomic.Int64

	name        string
	allocations []*allocation // guarded by allocationsMu
	open        atomic.Int64  // open streams, imports and host registrations
	posted      atomic.Int64
	lost        atomic.Bool
}

var (
	_ reduce.Device      = (*Device)(nil)
	_ mem.DMABufExporter = (*Device)(nil)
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
	fd, err := unix.MemfdCreate("device", unix.MFD_CLOEXEC)
	if err != nil {
		return mem.Memory{}, err
	}
	size := max(n, 1)
	if err := unix.Ftruncate(fd, int64(size)); err != nil {
		return mem.Memory{}, errors.Join(err, unix.Close(fd))
	}
	a := &allocation{fd: fd}
	a.id.Store(lastID.Add(1))
	if a.protected, err = unix.Mmap(fd, 0, size, unix.PROT_NONE, unix.MAP_SHARED); err != nil {
		return mem.Memory{}, err
	}
	if a.data, err = unix.Mmap(fd, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED); err != nil {
		return mem.Memory{}, err
	}
	for off := 0; off < size; off += copy(a.data[off:], poison[:]) {
	}
	allocationsMu.Lock()
	defer allocationsMu.Unlock()
	allocations, d.allocations = append(allocations, a), append(d.allocations, a)
	return mem.At(d, mem.Bytes(a.protected).Address(), n), nil
}

// Free releases memory from Alloc. It fails while the memory is imported.
func (d *Device) Free(m mem.Memory) error {
	if m.Len() == 0 {
		return nil // released by Close
	}
	allocationsMu.Lock()
	defer allocationsMu.Unlock()
	for _, a := range d.allocations {
		if mem.Bytes(a.protected).Address() == m.Address() {
			if a.imports > 0 {
				return fmt.Errorf("%v: free: memory is still imported by another rank", d)
			}
			same := func(have *allocation) bool { return have == a }
			allocations, d.allocations = slices.DeleteFunc(allocations, same), slices.DeleteFunc(d.allocations, same)
			return a.unmap()
		}
	}
	return fmt.Errorf("%v: free: memory was not allocated by this device", d)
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

func (a *allocation) unmap() error {
	return errors.Join(unix.Munmap(a.protected), unix.Munmap(a.data), unix.Close(a.fd))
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

// Export returns a handle that holds the address and length of m.
func (d *Device) Export(m mem.Memory) ([]byte, error) {
	if d.NoExport {
		return nil, errors.ErrUnsupported
	}
	return binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, uint64(m.Address())), uint64(m.Len())), nil
}

// Import returns the memory identified by a handle from Export.
func (d *Device) Import(handle []byte) (mem.Memory, func() error, error) {
	if len(handle) != 16 {
		return mem.Memory{}, nil, errors.ErrUnsupported
	}
	m := mem.At(d, uintptr(binary.LittleEndian.Uint64(handle)), int(binary.LittleEndian.Uint64(handle[8:])))
	a, _ := find(m)
	if a == nil {
		return mem.Memory{}, nil, errors.ErrUnsupported
	}
	count := func(n int) {
		allocationsMu.Lock()
		defer allocationsMu.Unlock()
		a.imports += n
		d.open.Add(int64(n))
	}
	count(1)
	return m, func() error { count(-1); return nil }, nil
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

// find returns the allocation that contains the start of m, and m's offset in it.
func find(m mem.Memory) (a *allocation, off int) {
	allocationsMu.Lock()
	defer allocationsMu.Unlock()
	for _, a := range allocations {
		first := mem.Bytes(a.protected).Address()
		if off := m.Address() - first; m.Address() >= first && off < uintptr(len(a.protected)) {
			return a, int(off)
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
	if _, held := registered.LoadOrStore(m.Address(), d); held {
		return nil, fmt.Errorf("%v: host memory is already registered", d)
	}
	d.open.Add(1)
	return func() error { d.open.Add(-1); registered.Delete(m.Address()); return nil }, nil
}

// NewStream returns a stream that runs its work on a new goroutine.
func (d *Device) NewStream() (reduce.Stream, error) {
	d.open.Add(1)
	s := &stream{d: d, tasks: make(chan func() error, 1<<16), done: make(chan struct{})}
	go s.run()
	return s, nil
}

type stream struct {
	d         *Device
	host      reduce.HostStream
	tasks     chan func() error
	done      chan struct{}
	marks     uint64
	polls     int
	completed atomic.Uint64
	failed    atomic.Pointer[error]
}

func (s *stream) run() {
	defer close(s.done)
	for task := range s.tasks {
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

func (s *stream) post(name string, task func()) error {
	s.tasks <- func() error {
		if n := s.d.posted.Add(1); s.d.FailAfter > 0 && n > s.d.FailAfter || s.d.lost.Load() {
			return fmt.Errorf("%v: %s: %w", s.d, name, ErrLost)
		}
		task()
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

func (s *stream) ReduceScaled(r *reduce.Reducer, t reduce.Type, dst mem.Memory, factors []float64, xs ...mem.Memory) error {
	factors = slices.Clone(factors)
	return s.postReduction(r, dst, xs, func(r *reduce.Reducer, dst mem.Memory, xs []mem.Memory) {
		_ = s.host.ReduceScaled(r, t, dst, factors, xs...) // cannot fail
	})
}

// A kernel reduces the host views of device buffers.
type kernel func(r *reduce.Reducer, dst mem.Memory, xs []mem.Memory)

// postReduction creates its own Reducer because the caller may reuse reducer before the task runs.
func (s *stream) postReduction(reducer *reduce.Reducer, dst mem.Memory, xs []mem.Memory, run kernel) error {
	onHost := func(m mem.Memory) bool { return m.Len() > 0 && m.Kind() != mem.OnDevice }
	if onHost(dst) || slices.ContainsFunc(xs, onHost) {
		return fmt.Errorf("%v: reduce: an operand is in host memory", s.d)
	}
	if !slices.Contains(reduce.Ops(), reducer.Op().Base()) || len(xs) > reduce.MaxOperands {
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
	n := s.marks
	s.tasks <- func() error { s.completed.Store(n); return nil }
	return n, nil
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
	if s.polls++; s.polls <= s.d.DelayPolls {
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
