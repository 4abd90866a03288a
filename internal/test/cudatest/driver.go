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
static int call(const char *name, uintptr_t *a) {
	const int not_found = 500; // CUDA_ERROR_NOT_FOUND
	int (*function)(uintptr_t, uintptr_t, uintptr_t, uintptr_t, uintptr_t) = dlsym(RTLD_DEFAULT, name);
	return function ? function(a[0], a[1], a[2], a[3], a[4]) : not_found;
}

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
	"errors"
	"fmt"
	"runtime"
	"unsafe"

	"github.com/ringo-ccl/ringo/mem"
)

// These are functions for cuLaunchHostFunc.
var (
	sleepFunction = uintptr(C.sleep_function()) // sleeps for as many microseconds as its argument says
	readFunction  = uintptr(C.read_function())  // waits for the end of the pipe that is its argument, and closes it
)

// call calls a function of the driver, which package cuda must have loaded.
func call(name string, arguments ...uintptr) error {
	cName := C.CString(name)
	defer C.free(unsafe.Pointer(cName))

	var registers [5]C.uintptr_t
	for i, argument := range arguments {
		registers[i] = C.uintptr_t(argument)
	}
	if result := C.call(cName, &registers[0]); result != 0 {
		return fmt.Errorf("%s returned %d", name, result)
	}
	return nil
}

// create calls a function whose first parameter points to its result.
func create(name string, arguments ...uintptr) (uintptr, error) {
	var pinner runtime.Pinner
	defer pinner.Unpin()

	result := make([]uintptr, 1)
	err := call(name, append([]uintptr{pin(&pinner, result)}, arguments...)...)
	return result[0], err
}

// pin returns the address of values, which stays valid until pinner unpins it.
func pin[T any](pinner *runtime.Pinner, values []T) uintptr {
	pinner.Pin(&values[0])
	return mem.Of(values).Address()
}

// callIn is like call, while context is current.
func callIn(context uintptr, name string, arguments ...uintptr) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	if err := call("cuCtxPushCurrent_v2", context); err != nil {
		return err
	}
	callErr := call(name, arguments...)
	_, popErr := create("cuCtxPopCurrent_v2")
	return errors.Join(callErr, popErr)
}

// primaryContext returns the primary context of a GPU that package cuda has open.
func primaryContext(ordinal uintptr) (uintptr, error) {
	context, err := create("cuDevicePrimaryCtxRetain", ordinal)
	if err != nil {
		return 0, err
	}
	return context, call("cuDevicePrimaryCtxRelease_v2", ordinal)
}

// Memcpy copies src to the GPU memory dst as cudaMemcpy does, so it may return before the data has arrived.
func Memcpy(dst mem.Memory, src []float32) error {
	const deviceOrdinal = 9 // CU_POINTER_ATTRIBUTE_DEVICE_ORDINAL
	if len(src) == 0 {
		return nil
	}

	ordinal, err := create("cuPointerGetAttribute", deviceOrdinal, dst.Address())
	if err != nil {
		return err
	}
	context, err := primaryContext(ordinal)
	if err != nil {
		return err
	}

	var pinner runtime.Pinner
	defer pinner.Unpin()
	return callIn(context, "cuMemcpyHtoD_v2", dst.Address(), pin(&pinner, src), uintptr(dst.Len()))
}
