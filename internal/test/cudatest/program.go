//go:build linux && cgo

package cudatest

/*
#cgo LDFLAGS: -ldl
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdint.h>
#include <stdlib.h>
#include <unistd.h>

// All parameters of the driver's functions fit in a register, and a function ignores the registers that it has no use for.
static int call(void *function, uintptr_t a, uintptr_t b, uintptr_t c, uintptr_t d, uintptr_t e) {
	return ((int (*)(uintptr_t, uintptr_t, uintptr_t, uintptr_t, uintptr_t))function)(a, b, c, d, e);
}

static void *lookup(const char *name) { return dlsym(RTLD_DEFAULT, name); }

static void sleep_for(void *microseconds) { usleep((uintptr_t)microseconds); }
static uintptr_t sleep_function(void) { return (uintptr_t)sleep_for; }

static void read_pipe(void *fd) {
	char byte;
	while (read((uintptr_t)fd, &byte, 1) < 0) {}
	close((uintptr_t)fd);
}
static uintptr_t read_function(void) { return (uintptr_t)read_pipe; }
*/
import "C"

import (
	"math"
	"runtime"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/mem"
)

// A Program is one thread of an application. Only the goroutine that has created it may use it.
type Program struct {
	t       testing.TB
	ordinal int
	context uintptr
}

// A Stream is a CUstream.
type Stream uintptr

// DefaultStream is the legacy default stream.
const DefaultStream Stream = 0

// A StreamKind holds the flags of cuStreamCreate.
type StreamKind uintptr

// The kinds of streams.
const (
	Blocking StreamKind = iota
	NonBlocking
)

// A CaptureMode is a CUstreamCaptureMode.
type CaptureMode uintptr

// The modes of a capture. Global is CUDA's default.
const (
	Global CaptureMode = iota
	ThreadLocal
	Relaxed
)

// NewProgram locks the calling goroutine to its thread for good, and makes the primary context of a GPU current there.
// Package cuda must have that GPU open until the end of t, when the resources of the Program are released.
func NewProgram(t testing.TB, ordinal int) *Program {
	runtime.LockOSThread()
	p := &Program{t: t, ordinal: ordinal}
	p.context = p.create("cuDevicePrimaryCtxRetain", uintptr(ordinal))
	p.must("cuDevicePrimaryCtxRelease_v2", uintptr(ordinal))
	p.must("cuCtxSetCurrent", p.context)
	return p
}

// call calls a function of the driver, and returns its CUresult.
func (p *Program) call(name string, arguments ...uintptr) int {
	cName := C.CString(name)
	defer C.free(unsafe.Pointer(cName))
	function := C.lookup(cName)
	require.True(p.t, function != nil, "the driver lacks %s", name)

	var a [5]C.uintptr_t
	for i, argument := range arguments {
		a[i] = C.uintptr_t(argument)
	}
	return int(C.call(function, a[0], a[1], a[2], a[3], a[4]))
}

func (p *Program) must(name string, arguments ...uintptr) {
	require.Zero(p.t, p.call(name, arguments...), name)
}

// create calls a function whose first parameter points to its result.
func (p *Program) create(name string, arguments ...uintptr) uintptr {
	result := make([]uintptr, 1)
	p.must(name, append([]uintptr{pin(p.t, result)}, arguments...)...)
	return result[0]
}

// pin returns the address of values, which stays valid until the end of t.
func pin[T any](t testing.TB, values []T) uintptr {
	pinner := new(runtime.Pinner)
	pinner.Pin(&values[0])
	t.Cleanup(pinner.Unpin)
	return mem.Of(values).Address()
}

// atCleanup makes a call at the end of the test, which runs on another thread.
func (p *Program) atCleanup(name string, arguments ...uintptr) {
	p.t.Cleanup(func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()

		p.must("cuCtxPushCurrent_v2", p.context)
		p.must(name, arguments...)
		p.create("cuCtxPopCurrent_v2")
	})
}

// ThreadSettings returns the current context and the capture mode of the thread.
func (p *Program) ThreadSettings() [2]uintptr {
	mode := p.create("cuThreadExchangeStreamCaptureMode")
	p.must("cuThreadExchangeStreamCaptureMode", pin(p.t, []uintptr{mode}))
	return [2]uintptr{p.create("cuCtxGetCurrent"), mode}
}

// NewStream creates a stream.
func (p *Program) NewStream(kind StreamKind) Stream {
	s := p.create("cuStreamCreate", uintptr(kind))
	p.atCleanup("cuStreamDestroy_v2", s)
	return Stream(s)
}

// Record returns a new CUevent that follows the work on s.
func (p *Program) Record(s Stream) uintptr {
	event := p.create("cuEventCreate", 0)
	p.atCleanup("cuEventDestroy_v2", event)
	p.must("cuEventRecord", event, uintptr(s))
	return event
}

// Delay enqueues work that takes the time d.
func (p *Program) Delay(s Stream, d time.Duration) {
	p.must("cuLaunchHostFunc", uintptr(s), uintptr(C.sleep_function()), uintptr(d.Microseconds()))
}

// Block enqueues work that lasts until unblock is called.
func (p *Program) Block(s Stream) (unblock func()) {
	var pipe [2]int
	require.NoError(p.t, syscall.Pipe2(pipe[:], syscall.O_CLOEXEC))
	p.must("cuLaunchHostFunc", uintptr(s), uintptr(C.read_function()), uintptr(pipe[0]))
	return func() { require.NoError(p.t, syscall.Close(pipe[1])) }
}

// Fill enqueues work that sets each float32 in m to value.
func (p *Program) Fill(s Stream, m mem.Memory, value float32) {
	p.must("cuMemsetD32Async", m.Address(), uintptr(math.Float32bits(value)), uintptr(m.Len()/4), uintptr(s))
}

// Memcpy copies pageable memory to the GPU, as cudaMemcpy does.
func (p *Program) Memcpy(dst mem.Memory, src []float32) {
	p.must("cuMemcpyHtoD_v2", dst.Address(), pin(p.t, src), uintptr(dst.Len()))
}

// BeginCapture begins to capture a graph on s.
func (p *Program) BeginCapture(s Stream, mode CaptureMode) {
	p.must("cuStreamBeginCapture_v2", uintptr(s), uintptr(mode))
}

// EndCapture ends the capture on s, and reports whether it has produced a graph.
func (p *Program) EndCapture(s Stream) bool {
	graph := make([]uintptr, 1)
	if p.call("cuStreamEndCapture", uintptr(s), pin(p.t, graph)) != 0 {
		return false
	}
	p.must("cuGraphDestroy", graph[0])
	return true
}

// AllocFromPool returns the address of n bytes from cudaMallocAsync on the default stream.
func (p *Program) AllocFromPool(n int) uintptr {
	address := p.create("cuMemAllocAsync", uintptr(n), uintptr(DefaultStream))
	p.atCleanup("cuMemFreeAsync", address, uintptr(DefaultStream))
	return address
}

// AllocVirtual returns the address of at least n bytes from the virtual memory API. Each 2 MiB are a separate allocation.
func (p *Program) AllocVirtual(n int) uintptr {
	const (
		granule   = 2 << 20
		pinned    = 1 // CU_MEM_ALLOCATION_TYPE_PINNED
		onDevice  = 1 // CU_MEM_LOCATION_TYPE_DEVICE
		readWrite = 3 // CU_MEM_ACCESS_FLAGS_PROT_READWRITE
	)
	properties := []int32{pinned, 0, onDevice, int32(p.ordinal), 0, 0, 0, 0} // a CUmemAllocationProp
	access := []int32{onDevice, int32(p.ordinal), readWrite}                 // a CUmemAccessDesc

	size := uintptr((n + granule - 1) / granule * granule)
	address := p.create("cuMemAddressReserve", size, 0, 0, 0)
	p.atCleanup("cuMemAddressFree", address, size)

	for start := address; start < address+size; start += granule {
		handle := p.create("cuMemCreate", granule, pin(p.t, properties), 0)
		p.must("cuMemMap", start, granule, 0, handle, 0)
		p.must("cuMemRelease", handle) // the mapping keeps the memory
		p.atCleanup("cuMemUnmap", start, granule)
	}
	p.must("cuMemSetAccess", address, size, pin(p.t, access), 1)
	return address
}
