//go:build cuda

package cuda

// This file wraps the driver calls that gorgonia.org/cu does not provide.

/*
#cgo linux CFLAGS: -I/usr/local/cuda/include
#cgo linux LDFLAGS: -ldl
#define _GNU_SOURCE
#include <cuda.h>
#include <dlfcn.h>
#include <sched.h>

// The next two calls were added in CUDA 11.7 and 11.3. They are resolved at run time so that older
// headers and drivers still work.

// export_dmabuf exports a page-aligned range as a DMA-BUF.
static CUresult export_dmabuf(int *fd, CUdeviceptr p, size_t n) {
	CUresult (*f)(void *, CUdeviceptr, size_t, int, unsigned long long) = dlsym(RTLD_DEFAULT, "cuMemGetHandleForAddressRange");
	return f ? f(fd, p, n, 1, 0) : CUDA_ERROR_NOT_SUPPORTED;
}

// flush blocks until GPUDirect RDMA writes to the current context are visible to the owning device
// (scope 100) or to all devices (scope 200).
static CUresult flush(int scope) {
	CUresult (*f)(int, int) = dlsym(RTLD_DEFAULT, "cuFlushGPUDirectRDMAWrites");
	return f ? f(0, scope) : CUDA_ERROR_NOT_SUPPORTED;
}

// launch launches a kernel with one struct parameter. The Go binding supports only scalars.
static CUresult launch(CUfunction f, unsigned blocks, unsigned threads, CUstream s, void *parameters) {
	void *all[] = {parameters};
	return cuLaunchKernel(f, blocks, 1, 1, threads, 1, 1, 0, s, all, NULL);
}
*/
import "C"

import (
	"fmt"
	"unsafe"

	"gorgonia.org/cu"
)

// driverError converts a CUresult to an error, which is nil on success.
func driverError(e C.CUresult) error {
	if e == C.CUDA_SUCCESS {
		return nil
	}
	var name *C.char
	C.cuGetErrorName(e, &name)
	return fmt.Errorf("%s (%d)", C.GoString(name), int(e))
}

func hostRegister(b []byte) error {
	const flags = C.CU_MEMHOSTREGISTER_PORTABLE // valid in all contexts
	return driverError(C.cuMemHostRegister(unsafe.Pointer(unsafe.SliceData(b)), C.size_t(len(b)), flags))
}

func hostUnregister(b []byte) error {
	return driverError(C.cuMemHostUnregister(unsafe.Pointer(unsafe.SliceData(b))))
}

// queryEvent reports whether e, which the application may have created, has completed.
func queryEvent(e Event) (bool, error) {
	r := C.cuEventQuery(*(*C.CUevent)(unsafe.Pointer(&e)))
	if r == C.CUDA_ERROR_NOT_READY {
		return false, nil
	}
	return r == C.CUDA_SUCCESS, driverError(r)
}

// recordEvent records e after the work enqueued on s.
func recordEvent(e Event, s cu.Stream) error {
	return driverError(C.cuEventRecord(*(*C.CUevent)(unsafe.Pointer(&e)), *(*C.CUstream)(unsafe.Pointer(&s))))
}

func launch(f cu.Function, blocks int, s cu.Stream, parameters unsafe.Pointer) error {
	function, stream := *(*C.CUfunction)(unsafe.Pointer(&f)), *(*C.CUstream)(unsafe.Pointer(&s))
	return driverError(C.launch(function, C.uint(blocks), threads, stream, parameters))
}

const handleSize = C.CU_IPC_HANDLE_SIZE

// ipcGetHandle returns the handle with which other processes can map the allocation at base.
func ipcGetHandle(base cu.DevicePtr) ([]byte, error) {
	var h C.CUipcMemHandle
	err := driverError(C.cuIpcGetMemHandle(&h, C.CUdeviceptr(base)))
	return C.GoBytes(unsafe.Pointer(&h), handleSize), err
}

func ipcOpenHandle(handle []byte) (uintptr, error) {
	var p C.CUdeviceptr
	h := *(*C.CUipcMemHandle)(unsafe.Pointer(&handle[0]))
	err := driverError(C.cuIpcOpenMemHandle(&p, h, C.CU_IPC_MEM_LAZY_ENABLE_PEER_ACCESS))
	return uintptr(p), err
}

func ipcCloseHandle(base uintptr) error {
	return driverError(C.cuIpcCloseMemHandle(C.CUdeviceptr(base)))
}

// dmaBufFD returns a DMA-BUF file descriptor for a page-aligned range.
func dmaBufFD(p uintptr, n int) (int, error) {
	var fd C.int
	err := driverError(C.export_dmabuf(&fd, C.CUdeviceptr(p), C.size_t(n)))
	return int(fd), err
}

func flush(s scope) error { return driverError(C.flush(C.int(s))) }

// setSyncMemops makes synchronous copies on p's allocation finish before they return, so that a NIC
// does not read stale data.
func setSyncMemops(p uintptr) error {
	on := C.uint(1)
	return driverError(C.cuPointerSetAttribute(unsafe.Pointer(&on), C.CU_POINTER_ATTRIBUTE_SYNC_MEMOPS, C.CUdeviceptr(p)))
}

// yield yields the CPU to other OS threads.
func yield() { C.sched_yield() }
