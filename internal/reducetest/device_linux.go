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

// Device stands in for a GPU in tests. The host faults when it touches its memory; what
// is posted runs later, on a goroutine of each Stream; and fresh memory holds rubbish.
type Device struct {
	// FailAfter is how many are carried out until all others fail; 0: all.
	FailAfter int64
	// NoExport keeps the memory from other ranks.
	NoExport bool
	// OutOfMemory makes Alloc fail.
	OutOfMemory bool
	// DelayPolls is how often each Stream is asked how far it is until it says so.
	DelayPolls int
	// Hold, if it is not nil, keeps copies from the host waiting until it is closed.
	BlockUploads chan struct{}
	// Reductions counts the calls of Stream.Fold, and Crossed the bytes that Stream.Copy has
	// moved between the host and the device.
	Reductions, HostTransferBytes atomic.Int64

	name        string
	allocations []*allocation // its own
	open        atomic.Int64  // streams and locks
	posted      atomic.Int64
	lost        atomic.Bool
}

var (
	_ reduce.Device      = (*Device)(nil)
	_ mem.DMABufExporter = (*Device)(nil)
)

// Fail makes all that is still to be carried out fail.
func (d *Device) Fail() { d.lost.Store(true) }

// ErrLost is the failure of a Device after Device.Tasks, or Lose.
var ErrLost = errors.New("the device is lost")

// allocation is mapped twice: where the host must not touch it, and for the device.
type allocation struct {
	protected, data []byte
	fd              int
	imports         int // by others; areasMu guards it
}

// poison is what fresh memory holds.
var poison = bytes.Repeat([]byte{0xa5}, 1<<16)

// All devices address each other's areas.
var (
	allocations   []*allocation
	allocationsMu sync.Mutex
)

// NewDevice makes a device with that name.
func NewDevice(name string) *Device { return &Device{name: name} }

// String is the device's name.
func (d *Device) String() string { return d.name }

// Alloc returns n bytes of the device's memory, which stay until Free or Close.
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
	if a.protected, err = unix.Mmap(fd, 0, size, unix.PROT_NONE, unix.MAP_SHARED); err != nil {
		return mem.Memory{}, err
	}
	if a.data, err = unix.Mmap(fd, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED); err != nil {
		return mem.Memory{}, err
	}
	for at := 0; at < size; at += copy(a.data[at:], poison[:]) {
	}
	allocationsMu.Lock()
	defer allocationsMu.Unlock()
	allocations, d.allocations = append(allocations, a), append(d.allocations, a)
	return mem.At(d, mem.Bytes(a.protected).Address(), n), nil
}

// Free unmaps what Alloc returned. It fails while others use it.
func (d *Device) Free(m mem.Memory) error {
	if m.Len() == 0 {
		return nil // Close does
	}
	allocationsMu.Lock()
	defer allocationsMu.Unlock()
	for _, a := range d.allocations {
		if mem.Bytes(a.protected).Address() == m.Address() {
			if a.imports > 0 {
				return fmt.Errorf("%v: free of memory that others have imported", d)
			}
			same := func(have *allocation) bool { return have == a }
			allocations, d.allocations = slices.DeleteFunc(allocations, same), slices.DeleteFunc(d.allocations, same)
			return a.unmap()
		}
	}
	return fmt.Errorf("%v: free of what it did not allocate", d)
}

func (a *allocation) unmap() error {
	return errors.Join(unix.Munmap(a.protected), unix.Munmap(a.data), unix.Close(a.fd))
}

// QueryEvent takes a channel that will be closed.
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

// Export names memory by its address. Device.Private makes it fail.
func (d *Device) Export(m mem.Memory) ([]byte, error) {
	if d.NoExport {
		return nil, errors.ErrUnsupported
	}
	return binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, uint64(m.Address())), uint64(m.Len())), nil
}

// Import returns that memory.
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

// Host is what m holds, for tests to read and write while nothing is posted. Memory that was freed
// holds nothing: a stream that still uses it ends the test.
func (d *Device) Host(m mem.Memory) []byte {
	if m.Kind() != mem.OnDevice {
		return m.Bytes()
	}
	if a, at := find(m); a != nil {
		return a.data[at:][:m.Len():m.Len()]
	}
	if m.Len() > 0 {
		//nolint:forbidigo // use after free must fail the test
		panic(fmt.Sprintf("%v: use of %d bytes that are not allocated", d, m.Len()))
	}
	return nil
}

// find is the area in which m begins, and where.
func find(m mem.Memory) (a *allocation, at int) {
	allocationsMu.Lock()
	defer allocationsMu.Unlock()
	for _, a := range allocations {
		first := mem.Bytes(a.protected).Address()
		if at := m.Address() - first; m.Address() >= first && at < uintptr(len(a.protected)) {
			return a, int(at)
		}
	}
	return nil, 0
}

// ExportDMABuf returns the file that holds m, which nothing but tests will take for a DMA-BUF.
func (d *Device) ExportDMABuf(m mem.Memory) (fd, off int, err error) {
	a, off := find(m)
	if a == nil || d.NoExport {
		return 0, 0, errors.ErrUnsupported
	}
	fd, err = unix.FcntlInt(uintptr(a.fd), unix.F_DUPFD_CLOEXEC, 0)
	return fd, off, err
}

// Close unmaps all memory, and fails if a Stream or a lock is left.
func (d *Device) Close() error {
	var errs []error
	for len(d.allocations) > 0 {
		errs = append(errs, d.Free(mem.Bytes(d.allocations[0].protected)))
	}
	if n := d.open.Load(); n != 0 {
		errs = append(errs, fmt.Errorf("%d streams and locks of %s are left", n, d.name))
	}
	return errors.Join(errs...)
}

// registered is the host memory that devices hold, by its address.
var registered sync.Map

// RegisterHost notes that there is one more. Like CUDA's driver it refuses what is locked already.
func (d *Device) RegisterHost(m mem.Memory) (func() error, error) {
	if _, held := registered.LoadOrStore(m.Address(), d); held {
		return nil, fmt.Errorf("%v: the memory is locked already", d)
	}
	d.open.Add(1)
	return func() error { d.open.Add(-1); registered.Delete(m.Address()); return nil }, nil
}

// NewStream starts a goroutine that carries out what is posted.
func (d *Device) NewStream() (reduce.Stream, error) {
	d.open.Add(1)
	s := &stream{d: d, tasks: make(chan func() error, 1<<16), done: make(chan struct{})}
	go s.run()
	return s, nil
}

type stream struct {
	d       *Device
	tasks   chan func() error
	done    chan struct{}
	marks   uint64
	polls   int
	reached atomic.Uint64
	failed  atomic.Pointer[error]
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
		return fmt.Errorf("%v: copy of %d bytes to %d", s.d, src.Len(), dst.Len())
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

// Reduce has a Fold of its own: f is in use elsewhere while this one waits.
func (s *stream) Reduce(f *reduce.Reducer, dst mem.Memory, ranks int, xs ...mem.Memory) error {
	if !slices.Contains(reduce.Ops(), f.Op().Base()) || len(xs) > reduce.MaxOperands {
		return fmt.Errorf("%v: %v of %d operands: %w", s.d, f, len(xs), errors.ErrUnsupported)
	}
	own, err := f.Op().Reducer(f.Type())
	if err != nil {
		return err
	}
	s.d.Reductions.Add(1)
	xs = slices.Clone(xs)
	return s.post("fold", func() {
		var operands [][]byte
		for _, x := range xs {
			operands = append(operands, s.d.Host(x))
		}
		own.Reduce(s.d.Host(dst), ranks, operands...)
	})
}

func (s *stream) Convert(dst mem.Memory, to reduce.Type, src mem.Memory, from reduce.Type, factor float64) error {
	return s.post("convert", func() { reduce.Convert(s.d.Host(dst), to, s.d.Host(src), from, factor) })
}

func (s *stream) Mark() (uint64, error) {
	s.marks++
	n := s.marks
	s.tasks <- func() error { s.reached.Store(n); return nil }
	return n, nil
}

// Record takes a channel, which it closes.
func (s *stream) Record(e reduce.Event) error {
	c, ok := e.(chan struct{})
	if !ok {
		return fmt.Errorf("%v: event of type %T: %w", s.d, e, errors.ErrUnsupported)
	}
	return s.post("record", func() { close(c) })
}

func (s *stream) Completed() (uint64, error) {
	if err := s.failed.Load(); err != nil {
		return s.reached.Load(), *err
	}
	reached := s.reached.Load()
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
