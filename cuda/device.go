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

// device is a GPU. One goroutine, locked to its thread, makes all calls to the driver:
// others hand it tasks. While something is under way it looks after the events behind it.
type device struct {
	name          string
	ordinal       int
	gpu           cu.Device
	tasks         chan func()
	done          chan struct{}
	registrations atomic.Int64 // held on host memory

	mu     sync.RWMutex // held to read while something is sent to tasks
	closed bool
	users  int // calls of Open without a Close; opened.mu guards it

	// The thread's.
	module  cu.Module
	kernels map[string]cu.Function
	streams []*stream
	visible scope // of what network cards write, without a flush; see Expose
}

// opened are the devices in use, by number: one that is opened again is the same.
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

// start begins the thread of a device.
func start(ordinal int) (*device, error) {
	d := &device{ordinal: ordinal, name: fmt.Sprintf("cuda:%d", ordinal), tasks: make(chan func(), 1024), done: make(chan struct{}), kernels: map[string]cu.Function{}, visible: scopeAllDevices}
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

// String is "cuda:" and the device's number.
func (d *device) String() string { return d.name }

// PCI asks the driver, which has not failed to answer so far.
func (d *device) PCI() string {
	var n [3]int
	for i, a := range []cu.DeviceAttribute{cu.PciDomainID, cu.PciBusID, cu.PciDeviceID} {
		n[i], _ = d.gpu.Attribute(a)
	}
	return fmt.Sprintf("%04x:%02x:%02x.0", n[0], n[1], n[2])
}

// wrapError names the device and the call in the driver's error.
func (d *device) wrapError(call string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %s: %w", d.name, call, err)
}

// run is the device's thread, from beginning to end.
func (d *device) run(started chan<- error) {
	runtime.LockOSThread() // for good: the thread ends with the goroutine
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

// next is the next task, nil after the last. Until there is one it looks at events, if
// any are awaited.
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

// send hands the thread a task.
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

// do has the thread make a call, and waits for it.
func (d *device) do(call string, f func() error) error {
	done := make(chan error, 1)
	if err := d.send(func() { done <- f() }); err != nil {
		return d.wrapError(call, err)
	}
	return d.wrapError(call, <-done)
}

// event is e, which has to be an Event.
func (d *device) event(e reduce.Event) (Event, error) {
	event, ok := e.(Event)
	if !ok {
		return 0, fmt.Errorf("%s: %w: event of type %T; give a cuda.Event", d.name, errors.ErrUnsupported, e)
	}
	return event, nil
}

// QueryEvent takes an Event.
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

// RegisterHost page-locks host memory: only then are copies asynchronous, and at full speed.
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

// Close ends the thread when all who opened the device have closed it.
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
		return fmt.Errorf("%s: close: it is in use; close the groups that use the device first", d.name)
	}
	d.mu.Lock()
	d.closed = true
	close(d.tasks)
	d.mu.Unlock()
	<-d.done
	delete(opened.list, d.ordinal)
	return nil
}

// removeStream takes a closed stream off the list.
func (d *device) removeStream(s *stream) {
	d.streams = slices.DeleteFunc(d.streams, func(have *stream) bool { return have == s })
}

func count() (int, error) { return cu.NumDevices() }

// processID tells this one from others, also from those of other containers.
var processID = rand.Uint64()

// Export names the process, the device, the place there and within the allocation, and the
// allocation's handle.
func (d *device) Export(m mem.Memory) ([]byte, error) {
	p := cu.DevicePtr(m.Address())
	var handle []byte
	var base cu.DevicePtr
	err := d.do("cuIpcGetMemHandle", func() (err error) {
		if _, base, err = p.AddressRange(); err == nil {
			handle, err = ipcGetHandle(base)
		}
		return err
	})
	var name []byte
	for _, v := range []uint64{processID, uint64(d.ordinal), uint64(p), uint64(p - base), uint64(m.Len())} {
		name = binary.LittleEndian.AppendUint64(name, v)
	}
	return append(name, handle...), err
}

func (d *device) Import(name []byte) (m mem.Memory, done func() error, err error) {
	if len(name) != 5*8+handleSize {
		return m, nil, fmt.Errorf("%s: %w: no exported memory", d.name, errors.ErrUnsupported)
	}
	at := func(i int) uint64 { return binary.LittleEndian.Uint64(name[8*i:]) }
	switch {
	case at(0) != processID:
	case at(1) == uint64(d.ordinal):
		return d.At(uintptr(at(2)), int(at(4))), func() error { return nil }, nil
	default: // that would take peer access between the contexts of one process
		return m, nil, fmt.Errorf("%s: %w: memory of another device of this process", d.name, errors.ErrUnsupported)
	}
	var base uintptr
	if err := d.do("cuIpcOpenMemHandle", func() (err error) { base, err = ipcOpenHandle(name[5*8:]); return err }); err != nil {
		return m, nil, err
	}
	return d.At(base+uintptr(at(3)), int(at(4))), func() error {
		return d.do("cuIpcCloseMemHandle", func() error { return ipcCloseHandle(base) })
	}, nil
}
