//go:build cuda

package cuda

// What the binding lacks.

/*
#cgo linux CFLAGS: -I/usr/local/cuda/include
#cgo linux LDFLAGS: -ldl
#define _GNU_SOURCE
#include <cuda.h>
#include <dlfcn.h>
#include <sched.h>

// What older headers and drivers lack: drivers have them since CUDA 11.7 and 11.3.

// share makes a DMA-BUF of whole pages.
static CUresult share(int *fd, CUdeviceptr p, size_t n) {
	CUresult (*f)(void *, CUdeviceptr, size_t, int, unsigned long long) = dlsym(RTLD_DEFAULT, "cuMemGetHandleForAddressRange");
	return f ? f(fd, p, n, 1, 0) : CUDA_ERROR_NOT_SUPPORTED;
}

// flush waits until what other devices have written to the context's memory is seen by the
// device, for a scope of 100, or by all, for 200.
static CUresult flush(int scope) {
	CUresult (*f)(int, int) = dlsym(RTLD_DEFAULT, "cuFlushGPUDirectRDMAWrites");
	return f ? f(0, scope) : CUDA_ERROR_NOT_SUPPORTED;
}

// launch runs a kernel that takes a struct. The binding passes on numbers only.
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

// driverError is the error of a call that returned e.
func driverError(e C.CUresult) error {
	if e == C.CUDA_SUCCESS {
		return nil
	}
	var name *C.char
	C.cuGetErrorName(e, &name)
	return fmt.Errorf("%s (%d)", C.GoString(name), int(e))
}

func hostRegister(b []byte) error {
	return driverError(C.cuMemHostRegister(unsafe.Pointer(unsafe.SliceData(b)), C.size_t(len(b)), C.CU_MEMHOSTREGISTER_PORTABLE)) // for all devices
}

func hostUnregister(b []byte) error {
	return driverError(C.cuMemHostUnregister(unsafe.Pointer(unsafe.SliceData(b))))
}

// queryEvent asks about an event that may be another program part's.
func queryEvent(e Event) (bool, error) {
	r := C.cuEventQuery(*(*C.CUevent)(unsafe.Pointer(&e)))
	if r == C.CUDA_ERROR_NOT_READY {
		return false, nil
	}
	return r == C.CUDA_SUCCESS, driverError(r)
}

// recordEvent puts an event behind what was posted to a stream.
func recordEvent(e Event, s cu.Stream) error {
	return driverError(C.cuEventRecord(*(*C.CUevent)(unsafe.Pointer(&e)), *(*C.CUstream)(unsafe.Pointer(&s))))
}

func launch(f cu.Function, blocks int, s cu.Stream, parameters unsafe.Pointer) error {
	return driverError(C.launch(*(*C.CUfunction)(unsafe.Pointer(&f)), C.uint(blocks), threads, *(*C.CUstream)(unsafe.Pointer(&s)), parameters))
}

const handleSize = C.CU_IPC_HANDLE_SIZE

// ipcGetHandle is the handle by which other processes open an allocation.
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

// dmaBufFD is the descriptor of a DMA-BUF of whole pages.
func dmaBufFD(p uintptr, n int) (int, error) {
	var fd C.int
	err := driverError(C.share(&fd, C.CUdeviceptr(p), C.size_t(n)))
	return int(fd), err
}

func flush(s scope) error { return driverError(C.flush(C.int(s))) }

// setSyncMemops makes calls that copy to or from p's allocation return when they are
// done, as they seem to, also where only other devices could tell.
func setSyncMemops(p uintptr) error {
	on := C.uint(1)
	return driverError(C.cuPointerSetAttribute(unsafe.Pointer(&on), C.CU_POINTER_ATTRIBUTE_SYNC_MEMOPS, C.CUdeviceptr(p)))
}

// yield gives way to others.
func yield() { C.sched_yield() }
