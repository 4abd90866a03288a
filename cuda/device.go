//go:build cuda

package cuda

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"gorgonia.org/cu"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// device implements Device. CUDA contexts are bound to threads, so other goroutines send their
// driver calls as tasks to the device thread, a goroutine locked to its OS thread. Between tasks,
// it polls the streams' pending events.
type device struct {
	name          string
	ordinal       int
	gpu           cu.Device
	tasks         chan func()
	done          chan struct{}
	registrations atomic.Int64 // active host registrations

	mu     sync.RWMutex // read-locked while sending to tasks
	closed bool
	users  int // reference count, guarded by opened.mu

	// Owned by the device thread.
	module  cu.Module
	kernels map[string]cu.Function
	streams []*stream
	visible scope // where NIC writes are visible without a flush; see ExportDMABuf
}

// opened holds the open devices by ordinal.
var opened struct {
	mu   sync.Mutex
	list map[int]*device
}

func open(ordinal int) (Device, error) {
	opened.mu.Lock()
	defer opened.mu.Unlock()
	d := opened.list[ordinal]
	if d == nil {
		var err error
		if d, err = start(ordinal); err != nil {
			return nil, err
		}
		if opened.list == nil {
			opened.list = map[int]*device{}
		}
		opened.list[ordinal] = d
	}
	d.users++
	return d, nil
}

// start creates a device and starts its thread.
func start(ordinal int) (*device, error) {
	d := &device{
		ordinal: ordinal, name: fmt.Sprintf("cuda:%d", ordinal),
		tasks: make(chan func(), 1024), done: make(chan struct{}),
		kernels: map[string]cu.Function{}, visible: scopeAllDevices,
	}
	var err error
	if d.gpu, err = cu.GetDevice(ordinal); err != nil {
		return nil, d.wrapError("cuDeviceGet", err)
	}
	started := make(chan error)
	go d.run(started)
	if err := <-started; err != nil {
		return nil, err
	}
	return d, nil
}

// String returns "cuda:" followed by the ordinal.
func (d *device) String() string { return d.name }

// PCI implements Device. It ignores errors because every valid device has these attributes.
func (d *device) PCI() string {
	var n [3]int
	for i, a := range []cu.DeviceAttribute{cu.PciDomainID, cu.PciBusID, cu.PciDeviceID} {
		n[i], _ = d.gpu.Attribute(a)
	}
	return fmt.Sprintf("%04x:%02x:%02x.0", n[0], n[1], n[2])
}

// wrapError adds the device and call names to a non-nil driver error.
func (d *device) wrapError(call string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %s: %w", d.name, call, err)
}

// run is the body of the device thread. It reports the result of initialization on started.
func (d *device) run(started chan<- error) {
	runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
	defer close(d.done)
	context, err := d.gpu.RetainPrimaryCtx()
	if err != nil {
		started <- d.wrapError("cuDevicePrimaryCtxRetain", err)
		return
	}
	defer d.gpu.ReleasePrimaryCtx()
	if err := cu.SetCurrentContext(context); err != nil {
		started <- d.wrapError("cuCtxSetCurrent", err)
		return
	}
	if d.module, err = cu.LoadData(kernels); err != nil {
		started <- d.wrapError("cuModuleLoadData", err)
		return
	}
	defer d.module.Unload()
	if err := d.loadKernels(); err != nil {
		started <- err
		return
	}
	close(started)
	for task := d.next(); task != nil; task = d.next() {
		task()
	}
}

// next returns the next task, or nil after Close. It polls pending events while it waits.
func (d *device) next() func() {
	for {
		pending := false
		for _, s := range d.streams {
			pending = s.poll() || pending
		}
		if !pending {
			return <-d.tasks
		}
		select {
		case task := <-d.tasks:
			return task
		default:
			yield()
		}
	}
}

// send enqueues a task for the device thread.
func (d *device) send(task func()) error {
	d.mu.RLock()
	defer d.mu.RUnlock()
	if d.closed {
		return errClosed
	}
	d.tasks <- task
	return nil
}

var errClosed = errors.New("the device was closed")

// do runs f on the device thread and waits for it. call names the operation in errors.
func (d *device) do(call string, f func() error) error {
	done := make(chan error, 1)
	if err := d.send(func() { done <- f() }); err != nil {
		return d.wrapError(call, err)
	}
	return d.wrapError(call, <-done)
}

// event converts e to an Event, or returns an error if it has another type.
func (d *device) event(e reduce.Event) (Event, error) {
	event, ok := e.(Event)
	if !ok {
		return 0, fmt.Errorf("%s: %w: event has type %T, want cuda.Event", d.name, errors.ErrUnsupported, e)
	}
	return event, nil
}

// QueryEvent reports whether e, which must be an Event, has completed.
func (d *device) QueryEvent(e reduce.Event) (done bool, err error) {
	event, err := d.event(e)
	if err != nil {
		return false, err
	}
	err = d.do("cuEventQuery", func() (err error) { done, err = queryEvent(event); return err })
	return done, err
}

func (d *device) Alloc(n int) (m mem.Memory, err error) {
	if n == 0 {
		return d.At(0, 0), nil
	}
	var p cu.DevicePtr
	err = d.do(fmt.Sprintf("cuMemAlloc of %d bytes", n), func() (err error) {
		p, err = cu.MemAlloc(int64(n))
		return err
	})
	if err != nil {
		return m, err
	}
	return d.At(uintptr(p), n), nil
}

func (d *device) Free(m mem.Memory) error {
	if m.Len() == 0 {
		return nil
	}
	return d.do("cuMemFree", func() error { return cu.MemFree(cu.DevicePtr(m.Address())) })
}

func (d *device) At(address uintptr, n int) mem.Memory { return mem.At(d, address, n) }

// RegisterHost page-locks host memory, which asynchronous, full-speed copies require.
func (d *device) RegisterHost(m mem.Memory) (func() error, error) {
	if m.Len() == 0 {
		return func() error { return nil }, nil
	}
	b := m.Bytes()
	if err := d.do(fmt.Sprintf("cuMemHostRegister of %d bytes", len(b)), func() error { return hostRegister(b) }); err != nil {
		return nil, err
	}
	d.registrations.Add(1)
	return func() error {
		d.registrations.Add(-1)
		return d.do("cuMemHostUnregister", func() error { return hostUnregister(b) })
	}, nil
}

// Close drops a reference. The last Close stops the device thread.
func (d *device) Close() error {
	opened.mu.Lock()
	defer opened.mu.Unlock()
	if d.users > 1 {
		d.users--
		return nil
	}
	left := int(d.registrations.Load())
	if err := d.do("close", func() error { left += len(d.streams); return nil }); err != nil {
		return err
	}
	if left > 0 {
		return fmt.Errorf("%s: close: the device is in use; close the groups that use it first", d.name)
	}
	d.mu.Lock()
	d.closed = true
	close(d.tasks)
	d.mu.Unlock()
	<-d.done
	delete(opened.list, d.ordinal)
	return nil
}

// removeStream stops polling s.
func (d *device) removeStream(s *stream) {
	d.streams = slices.DeleteFunc(d.streams, func(have *stream) bool { return have == s })
}

func count() (int, error) { return cu.NumDevices() }

// processID identifies this process. It is random because PIDs are not unique across containers.
var processID = rand.Uint64()

// Export returns a handle of five little-endian uint64 values (processID, ordinal, address, offset
// in the allocation, length) followed by the allocation's CUDA IPC handle.
func (d *device) Export(m mem.Memory) ([]byte, error) {
	p := cu.DevicePtr(m.Address())
	var ipcHandle []byte
	var base cu.DevicePtr
	err := d.do("cuIpcGetMemHandle", func() (err error) {
		if _, base, err = p.AddressRange(); err == nil {
			ipcHandle, err = ipcGetHandle(base)
		}
		return err
	})
	var handle []byte
	for _, v := range []uint64{processID, uint64(d.ordinal), uint64(p), uint64(p - base), uint64(m.Len())} {
		handle = binary.LittleEndian.AppendUint64(handle, v)
	}
	return append(handle, ipcHandle...), err
}

func (d *device) Import(handle []byte) (m mem.Memory, release func() error, err error) {
	if len(handle) != 5*8+handleSize {
		return m, nil, fmt.Errorf("%s: import: %w: malformed memory handle", d.name, errors.ErrUnsupported)
	}
	field := func(i int) uint64 { return binary.LittleEndian.Uint64(handle[8*i:]) }
	switch {
	case field(0) != processID:
	case field(1) == uint64(d.ordinal):
		return d.At(uintptr(field(2)), int(field(4))), func() error { return nil }, nil
	default: // would require peer access between contexts of one process
		return m, nil, fmt.Errorf("%s: import: %w: memory is on another GPU of the same process", d.name, errors.ErrUnsupported)
	}
	var base uintptr
	if err := d.do("cuIpcOpenMemHandle", func() (err error) { base, err = ipcOpenHandle(handle[5*8:]); return err }); err != nil {
		return m, nil, err
	}
	return d.At(base+uintptr(field(3)), int(field(4))), func() error {
		return d.do("cuIpcCloseMemHandle", func() error { return ipcCloseHandle(base) })
	}, nil
}
